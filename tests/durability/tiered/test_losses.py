"""A tiered topic after the loss of a disk, a restored backup, and nodes that use other stores."""

import json
import shutil
import time

import pytest
from confluent_kafka import Consumer, TopicPartition

from moldau.cli.common.errors import Exit
from moldau.cli.main import run
from moldau.client.model import LATEST
from tests.support.brokers.cluster import Cluster, segments
from tests.support.brokers.earlier_releases import source_of
from tests.support.brokers.threaded_broker import ThreadedBroker, ThreadedCluster
from tests.support.cli.commands import Commands
from tests.support.waiting import wait_until
from tests.support.wire.topic_admin import make_topic
from tests.support.workloads.tiered_topic import (
    PATIENCE_S,
    QUICK_STAMPS,
    TIERED,
    TieredTopic,
    accept_loss,
    objects,
    tiered_settings,
    value_of,
    wait_for_problem,
)

pytestmark = pytest.mark.slow

URL = "moldau.remote.storage.url"


@pytest.fixture
def folder(tmp_path):
    return tmp_path / "archive"


@pytest.fixture
def broker(tmp_path, folder):
    with ThreadedBroker(tmp_path / "node", tiered_settings(folder)) as running:
        yield running


def lose_partition(broker):
    broker.stop()
    shutil.rmtree(broker.data_dir / "logs-0")


def back_up(broker, directory):
    assert run(["backup", str(directory), "--data-dir", str(broker.data_dir)]) == Exit.OK


def restore_and_take_over(broker, directory, moldau):
    broker.stop()
    shutil.rmtree(broker.data_dir)
    assert run(["restore", str(directory), "--data-dir", str(broker.data_dir)]) == Exit.OK
    broker.start()
    reason = wait_for_problem(broker.bootstrap, "restored from a backup").reason
    moldau(reason.partition("`moldau ")[2].partition("`")[0])


def test_a_consumer_keeps_its_offset_while_an_empty_leader_looks_for_its_records(broker, folder, capsys):
    make_topic(broker.bootstrap, "logs", configs=TIERED)
    topic = TieredTopic(broker.bootstrap)
    topic.write(range(200))
    topic.wait_remote(200)
    lose_partition(broker)
    away = folder.rename(folder.with_name("away"))
    broker.start()
    consumer = Consumer({"bootstrap.servers": broker.bootstrap, "group.id": "g", "auto.offset.reset": "error"})
    try:
        consumer.assign([TopicPartition("logs", 0, 150)])
        assert topic.offset(LATEST) is None
        assert consumer.poll(0.5) is None
        away.rename(folder)
        accept_loss(Commands(broker.bootstrap, capsys), broker.bootstrap)
        assert consumer.poll(PATIENCE_S).offset() == 150
    finally:
        consumer.close()


def test_a_lost_partition_reuses_no_offset_until_the_loss_is_accepted(tmp_path, broker, capsys):
    make_topic(broker.bootstrap, "logs", configs=TIERED)
    topic = TieredTopic(broker.bootstrap)
    moldau = Commands(broker.bootstrap, capsys)
    topic.write(range(200))
    topic.wait_remote(200)
    moldau("topic alter logs -X remote.log.copy.disable=true -X local.retention.bytes=-2")
    topic.write(range(200, 250))
    broker.stop()
    disk = (broker.data_dir / "logs-0").rename(tmp_path / "disk")
    broker.start()
    wait_for_problem(broker.bootstrap, "the store ends before offset 200")
    (producer := topic.producer(**{"message.timeout.ms": 1000})).produce("logs", value_of(999))
    producer.flush(PATIENCE_S)
    lose_partition(broker)
    disk.rename(broker.data_dir / "logs-0")
    broker.start()
    assert topic.read() == list(range(250))
    lose_partition(broker)
    broker.start()
    accept_loss(moldau, broker.bootstrap)
    topic.write(range(1000, 1010))
    assert topic.read(195) == [*range(195, 200), *range(1000, 1010)]


def test_a_partition_that_is_lost_before_its_first_upload_waits_for_acceptance_too(tmp_path, folder, capsys):
    def is_used():
        return any(json.loads(path.read_text())["content"]["used_by"] for path in manifests)

    # No regular round comes between the first record and the loss.
    settings = tiered_settings(folder) | {"remote.log.manager.task.interval.ms": "600000"}
    with ThreadedBroker(tmp_path / "node", settings) as broker:
        # A local retention of 0 would close the segment at once, and its upload would race with the stop.
        make_topic(broker.bootstrap, "logs", configs={"remote.storage.enable": "true"})
        topic = TieredTopic(broker.bootstrap)
        wait_until(lambda: objects(folder, "manifest.json"), "it has a manifest")
        manifests = objects(folder, "manifest.json")
        lose_partition(broker)
        broker.start()
        topic.write(range(5))  # it was unused, so nothing was lost
        wait_until(is_used, "the manifest knows")
        lose_partition(broker)
        broker.configs |= tiered_settings(folder)
        broker.start()
        wait_for_problem(broker.bootstrap, "the store ends before offset 0")
        assert topic.offset(LATEST) is None
        accept_loss(Commands(broker.bootstrap, capsys), broker.bootstrap)
        wait_until(lambda: not is_used(), "the loss is forgotten")
        broker.restart()
        topic.write(range(1000, 1010))
        assert topic.read() == list(range(1000, 1010))


@pytest.mark.parametrize("commits", [True, False])
def test_a_transaction_whose_marker_is_lost_with_the_disk_ends_as_it_had(broker, commits, capsys):
    make_topic(broker.bootstrap, "logs", configs={**TIERED, "local.retention.bytes": "8000"})
    topic = TieredTopic(broker.bootstrap)
    producer = topic.producer(**{"transactional.id": "writer"})
    producer.init_transactions(PATIENCE_S)
    producer.begin_transaction()
    topic.write(range(200), producer)
    (producer.commit_transaction if commits else producer.abort_transaction)(PATIENCE_S)
    topic.wait_remote(1)
    lose_partition(broker)
    broker.start()
    accept_loss(Commands(broker.bootstrap, capsys), broker.bootstrap)
    topic.write(range(1000, 1200))
    topic.wait_remote(topic.offset(LATEST) - 120)
    *kept, first_new = topic.read()[:-199]
    assert (kept, first_new) == (list(range(len(kept))), 1000)
    assert 0 < len(kept) < 200 if commits else not kept
    assert "had lost the end marker of the transaction at offset 0" in broker.log_tail(200)


def test_a_partition_that_was_empty_at_the_backup_stays_empty(tmp_path, broker, capsys):
    make_topic(broker.bootstrap, "logs", configs=TIERED)
    topic = TieredTopic(broker.bootstrap)
    wait_until((broker.data_dir / "logs-0" / "moldau-remote-start").exists, "the log is noted as unused")
    back_up(broker, tmp_path / "backup")
    topic.write(range(200))
    topic.wait_remote(200)
    restore_and_take_over(broker, tmp_path / "backup", Commands(broker.bootstrap, capsys))
    wait_until(lambda: "outside of the log" in broker.log_tail(200), "the others are kept aside")
    topic.write(range(1000, 1100))
    topic.wait_remote(100)
    assert topic.read() == list(range(1000, 1100))


def test_a_node_with_a_copy_of_the_store_uploads_nothing(tmp_path, folder, capsys):
    with ThreadedCluster(tmp_path, tiered_settings(folder) | {"moldau.remote.storage.purge.ms": "600000"}) as cluster:
        moved = next(node for node in cluster.nodes if node != cluster.active_controller())
        make_topic(cluster.bootstrap, "logs", configs=TIERED, replicas=[(moved,)])
        topic = TieredTopic(cluster.bootstrap)
        node = cluster.nodes[moved]
        topic.write(range(100))
        topic.wait_remote(100)
        node.stop()
        copy = shutil.copytree(folder, tmp_path / "copy")
        before = objects(copy)
        node.configs[URL] = f"file://{copy}"
        node.start()
        topic.write(range(100, 300))
        assert wait_for_problem(cluster.bootstrap, f"controller has {URL}=file://{folder}").brokers == [moved]
        assert objects(copy) == before
        make_topic(cluster.bootstrap, "other", configs=TIERED)
        Commands(cluster.bootstrap, capsys)("topic delete other --yes")
        wait_until(lambda: "may stay in this node's store" in node.log_tail(50), "it warns")
        node.configs[URL] = f"file://{folder}"
        node.restart()
        topic.wait_remote(300)
        assert topic.read() == list(range(300))


@pytest.mark.external  # git provides the earlier release
@pytest.mark.old_defaults
def test_a_leader_of_an_earlier_release_does_not_make_its_followers_delete_remote_records(tmp_path, folder, capsys):
    settings = tiered_settings(folder)
    with Cluster(tmp_path, settings) as cluster:
        make_topic(cluster.bootstrap, "logs", configs=TIERED, replicas=[(1, 2)])
        topic = TieredTopic(cluster.bootstrap)
        moldau = Commands(cluster.bootstrap, capsys)
        topic.write(range(200))
        for node in (1, 2):
            wait_until(lambda node=node: int(segments(cluster.nodes[node], "logs")[0].stem) == 200, "it is only remote")
        moldau("cluster downgrade --feature share.version=0")
        current = {id: dict(node.configs) for id, node in cluster.nodes.items()}
        for node in cluster.nodes.values():
            node.kill()
        for node in cluster.nodes.values():
            node.source = source_of("bfc23334", tmp_path)
            node.configs = {name: value for name, value in node.configs.items() if name not in settings}
        cluster.start()
        cluster.wait_in_sync("logs")
        leader = cluster.partition("logs").leader_id
        for id in (3 - leader, 3, leader):
            node = cluster.nodes[id]
            node.stop()
            node.source, node.configs = None, current[id]
            node.start()
            cluster.wait_in_sync("logs")
            topic.write(range(end := topic.offset(LATEST), end + 10))
        assert topic.read() == list(range(230))


def test_a_transaction_that_was_open_at_the_backup_is_aborted_although_the_bucket_has_it(tmp_path, broker, capsys):
    make_topic(broker.bootstrap, "logs", configs={**TIERED, "local.retention.bytes": "8000"})
    topic = TieredTopic(broker.bootstrap)
    producer = topic.producer(**{"transactional.id": "writer"})
    producer.init_transactions(PATIENCE_S)
    producer.begin_transaction()
    topic.write(range(200), producer)
    back_up(broker, tmp_path / "backup")
    producer.commit_transaction(PATIENCE_S)
    topic.wait_remote(1)
    restore_and_take_over(broker, tmp_path / "backup", Commands(broker.bootstrap, capsys))
    topic.producer(**{"transactional.id": "writer"}).init_transactions(PATIENCE_S)
    topic.write(range(1000, 1200))
    topic.wait_remote(201)
    assert topic.read() == list(range(1000, 1200))


def test_a_partition_that_was_empty_and_not_tiered_at_the_backup_stays_empty(tmp_path, broker, capsys):
    make_topic(broker.bootstrap, "other", configs=TIERED)
    make_topic(broker.bootstrap, "logs", configs={"internal.segment.bytes": "8192"})
    topic = TieredTopic(broker.bootstrap)
    moldau = Commands(broker.bootstrap, capsys)
    enable = "topic alter logs -X remote.storage.enable=true -X local.retention.bytes=0"
    back_up(broker, tmp_path / "backup")
    moldau(enable)
    topic.write(range(200))
    topic.wait_remote(200)
    restore_and_take_over(broker, tmp_path / "backup", moldau)
    moldau(enable)
    topic.write(range(1000, 1100))
    topic.wait_remote(100)
    lose_partition(broker)  # a start does not take the replayed change for a new one
    broker.start()
    accept_loss(moldau, broker.bootstrap)
    assert topic.read() == list(range(1000, 1100))


def test_a_disk_snapshot_leaves_the_objects_of_the_running_original_alone(tmp_path, folder, capsys):
    settings = tiered_settings(folder) | {"moldau.remote.storage.claim.interval.ms": "100"}

    def stamp():
        return json.loads((folder / "cluster.json").read_text())["content"]["stamp"]

    with ThreadedBroker(tmp_path / "node", settings) as original:
        make_topic(original.bootstrap, "logs", configs=TIERED)
        topic = TieredTopic(original.bootstrap)
        topic.write(range(200))
        topic.wait_remote(200)
        original.stop()
        shutil.copytree(original.data_dir, tmp_path / "copy" / original.data_dir.name)
        original.start()
        for _ in range(2):
            wait_until(lambda before=stamp(): stamp() > before, "the claim is stamped")  # noqa: B008
        with ThreadedBroker(tmp_path / "copy", settings) as copy:
            assert "remote.storage.takeover=" in wait_for_problem(copy.bootstrap, "backup or snapshot").reason
            Commands(copy.bootstrap, capsys)("topic delete logs --yes")
            wait_until(lambda: "stay in the store" in copy.log_tail(50), "it leaves them")
        topic.write(range(200, 400))
        topic.wait_remote(400)
        assert len(topic.read()) == 400


def test_a_disk_snapshot_deletes_nothing_before_it_can_know_that_it_is_one(tmp_path, folder, capsys):
    settings = tiered_settings(folder)
    names = ("deleted", "trimmed", "expired")
    with ThreadedBroker(tmp_path / "node", settings) as original:
        for name in names:
            make_topic(original.bootstrap, name, configs=TIERED)
            (topic := TieredTopic(original.bootstrap, name)).write(range(100))
            topic.wait_remote(100)
        original.stop()
        shutil.copytree(original.data_dir, tmp_path / "copy" / original.data_dir.name)
    claimed_s = json.loads((folder / "cluster.json").read_text())["content"]["generation"]
    wait_until(lambda: time.time() >= claimed_s + 1, "the claim is from an earlier second")
    before = set(objects(folder, "*.log"))
    with ThreadedBroker(tmp_path / "copy", settings) as copy:
        moldau = Commands(copy.bootstrap, capsys)
        expired = TieredTopic(copy.bootstrap, "expired")
        moldau("topic alter expired -X retention.bytes=1")
        moldau("topic trim trimmed --before 100 --yes")
        moldau("topic delete deleted --yes --purge")
        wait_until(lambda: copy.log_tail(100).count("is not running on a disk snapshot") >= 2, "both wait")
        expired.write(range(100, 200))
        expired.wait_remote(200)
        assert before < set(objects(folder, "*.log"))
        copy.configs |= QUICK_STAMPS
        copy.restart()
        wait_until(lambda: before.isdisjoint(objects(folder)), "it deletes them as the only cluster")
