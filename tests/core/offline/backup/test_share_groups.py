"""A restored share group may repeat records, but never skips one."""

import shutil
import time
from contextlib import ExitStack

import pytest

from moldau.cli.main import run
from moldau.core.coordinators.share.in_flight import ACCEPT, REJECT, RELEASE
from moldau.core.metadata.topics.topic_names import SHARE_STATE
from moldau.core.offline.backup.creation import back_up
from moldau.core.offline.backup.restore import restore_folder
from moldau.core.offline.backup.staging_area import StagingArea
from moldau.core.offline.backup.targets import FolderTarget
from moldau.core.protocol.messages.find_coordinator import FindCoordinatorRequest
from tests.support.brokers.control_socket import controlled
from tests.support.brokers.ports import free_port
from tests.support.brokers.threaded_broker import ThreadedCluster
from tests.support.coordinators.share_queue import SETTINGS, Queue, share_broker
from tests.support.deploy.metrics_scrape import ask
from tests.support.waiting import wait_until
from tests.support.wire import batches
from tests.support.wire.connection import Wire
from tests.support.wire.share_member import ShareMember, call, configure_group
from tests.support.wire.simple_requests import fetch_one, new_topic, produce, wait_for_topic
from tests.support.wire.topic_admin import make_topic


def restore(backup):
    path = backup.with_suffix(".restored")
    restore_folder(str(backup), [str(path)], str(path))
    return path


def test_work_and_pruning_during_a_backup_do_not_change_it(tmp_path, monkeypatch):
    settings = SETTINGS | {"moldau.share.state.prune.records": "1", "log.segment.delete.delay.ms": "0"}
    with controlled(tmp_path / "data", settings) as (broker, _), Queue(broker) as before:
        failed = new_topic(before.wire, name="dlq.jobs", errors_deadletterqueue_group_enable="true")
        before.configure({"errors.deadletterqueue.topic.name": failed.name})
        before.produce(5)
        member = before.member()
        log = broker.broker.replicas.get(SHARE_STATE, 0).log
        take = StagingArea.take
        assert member.fetch() == [(0, 4, 1)]
        assert member.acknowledge(0, 2, ACCEPT, RELEASE, REJECT) == 0
        wait_until(lambda: log.start_offset > 0, "the log is pruned")

        def take_late(staging, snapshot):
            end_offset = log.end_offset
            assert member.acknowledge(3, 4, REJECT, ACCEPT) == 0
            wait_until(lambda: log.start_offset >= end_offset, "all state of the backup is pruned")
            return take(staging, snapshot)

        monkeypatch.setattr(StagingArea, "take", take_late)
        back_up([f"{tmp_path}/data"], FolderTarget(f"{tmp_path}/backup"), lambda: pytest.fail("one node never waits"))
    with share_broker(restore(tmp_path / "backup")) as broker, Queue(broker, before) as queue:
        assert queue.member().fetch() == [(1, 1, 2), (3, 4, 1)]
        assert fetch_one(queue.wire, failed).high_watermark == 1


def test_a_group_whose_state_is_missing_starts_at_the_oldest_record(tmp_path, caplog):
    with share_broker(tmp_path) as broker, Queue(broker) as before:
        before.configure({"share.auto.offset.reset": "latest"})
        before.member()
        before.produce(3)
    shutil.rmtree(tmp_path / f"{SHARE_STATE}-0")
    with share_broker(tmp_path) as broker, Queue(broker, before) as queue:
        member = queue.member()
        wait_until(lambda: queue.progress() == (0, 3), "the state is recreated")
        assert member.fetch() == [(0, 2, 1)]
        assert member.acknowledge(0, 2, ACCEPT) == 0
    assert "its state is missing" in caplog.text


def join(cluster, stack):
    """A member that is connected to the leader of `jobs`."""
    leader = cluster.leader("jobs")
    wire = stack.enter_context(Wire(leader.host, leader.port))
    request = FindCoordinatorRequest(coordinator_keys=["workers"])
    wait_until(lambda: not call(wire, request).coordinators[0].error_code, "the group has a coordinator")
    (coordinator,) = call(wire, request).coordinators
    with Wire(coordinator.host, coordinator.port) as to_coordinator:
        member = ShareMember(to_coordinator, "workers", wait_for_topic(wire, "jobs")).join()
    member.wire = wire
    return member


@pytest.mark.slow
def test_the_state_in_a_later_backup_is_not_ahead_of_the_topics_of_another_node(tmp_path, capsys):
    def reject_one(offset):
        assert produce(member.wire, member.topic, batches.build([b"job"])).error_code == 0
        wait_until(member.fetch, "the member has the record")
        assert member.acknowledge(offset, offset, REJECT) == 0

    def back_up_the_topics():
        reject_one(1)
        time.sleep(0.3)  # so this backup starts too late for its own --max-skew
        data = str(cluster.nodes[2].data_dir)
        assert run(["backup", f"{tmp_path}/backup-2", "--data-dir", data, "--max-skew", "0.1"]) == 0
        output = capsys.readouterr().err
        assert "must start within 0.1 s" in output
        assert "not backed up at the same time as this node: 1." in output
        reject_one(2)
        return 60

    cluster = ThreadedCluster(tmp_path, SETTINGS, nodes=2)
    metrics_port = free_port()
    cluster.nodes[1].configs["moldau.metrics.listener"] = f"127.0.0.1:{metrics_port}"
    with cluster, ExitStack() as stack:
        make_topic(cluster.bootstrap, SHARE_STATE, replicas=[[1]])
        make_topic(cluster.bootstrap, "dlq.jobs", 1, {"errors.deadletterqueue.group.enable": "true"}, [[2]])
        with Wire(cluster.nodes[2].host, cluster.nodes[2].port) as wire:
            settings = {"share.auto.offset.reset": "earliest", "errors.deadletterqueue.topic.name": "dlq.jobs"}
            configure_group(wire, "workers", settings)
        make_topic(cluster.bootstrap, "jobs", replicas=[[2]])
        member = join(cluster, stack)
        reject_one(0)
        paths = [str(cluster.nodes[1].data_dir)]
        assert back_up(paths, FolderTarget(f"{tmp_path}/alone"), lambda: 60).unaligned_nodes == (2,)
        assert back_up(paths, FolderTarget(f"{tmp_path}/backup-1"), back_up_the_topics).unaligned_nodes == ()
    assert run(["restore", f"{tmp_path}/alone", "--data-dir", f"{tmp_path}/unused"]) == 0
    assert "not backed up at the same time as this node: 2." in capsys.readouterr().err
    for node_id, node in cluster.nodes.items():
        node.data_dir = restore(tmp_path / f"backup-{node_id}")
    with cluster, ExitStack() as stack:
        member = join(cluster, stack)
        new = batches.build([b"new"] * 3)  # before the first fetch, so that the log is not shorter than the state
        wait_until(lambda: not produce(member.wire, member.topic, new).error_code, "the leader takes records")
        lag = 'moldau_sharegroup_lag{group="workers",topic="jobs",partition="0"} 4'
        wait_until(lambda: lag in ask("127.0.0.1", metrics_port, "/metrics").body, "the coordinator exports the lag")
        wait_until(member.fetch, "the member has records")
        assert [(got.first_offset, got.last_offset) for got in member.result.acquired_records] == [(1, 4)]
