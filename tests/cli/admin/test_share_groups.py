"""`moldau group`, `consume`, `apply` and the pipeline map with share groups."""

import subprocess
import sys
import time
from contextlib import closing

import confluent_kafka
import pytest

from moldau.cli.common.errors import Exit, describe_error
from moldau.cli.diagnostics.doctor_cluster import dead_letters
from moldau.cli.records.formatters import FormatSink
from moldau.client.admin import admin_client
from moldau.client.admin.metadata import cluster_state
from moldau.client.config import Connection
from moldau.client.groups.group_admin import all_groups
from moldau.client.groups.lag import LagReader
from moldau.client.net.broker_pool import BrokerPool
from moldau.client.pipeline.monitor import PipelineMonitor
from moldau.console.forms.offset_reset import plan_reset
from moldau.core.config.broker_config import STANDARD_AUTHORIZER
from moldau.testing.threaded import ThreadedBroker
from tests.support.cli.commands import Commands
from tests.support.coordinators.share_queue import Queue, share_broker
from tests.support.waiting import wait_until
from tests.support.wire.simple_requests import new_topic

ACCEPT = 1
REJECT = 3
QUICK = {"group.share.heartbeat.interval.ms": "100", "group.share.min.heartbeat.interval.ms": "100"}
TOPIC = '[topics."dlq.mail".config]\n"errors.deadletterqueue.group.enable" = true\n'
GROUP = """[groups.mailers.config]
"errors.deadletterqueue.topic.name" = "dlq.mail"
"errors.deadletterqueue.copy.record.enable" = true
"""


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    with share_broker(tmp_path_factory.mktemp("broker"), QUICK) as running:
        with Queue(running) as first:
            first.member()  # creates the internal topics, so that no test depends on an earlier one
        yield running


@pytest.fixture
def queue(broker):
    with Queue(broker) as made:
        yield made


@pytest.fixture
def moldau(broker, capsys):
    return Commands(f"127.0.0.1:{broker.port}", capsys)


def consume(queue):
    return f"consume {queue.topic.name} --share-group {queue.group} -f '%o '"


def test_lag_leaves_out_records_that_were_finished_out_of_order(moldau, queue):
    queue.produce(5)
    member = queue.member()
    member.fetch()
    assert member.acknowledge(2, 4, ACCEPT) == 0
    moldau(f"group describe {queue.group}")
    assert [line.split()[2:] for line in moldau.out.splitlines()[2:4]] == [["START", "END", "LAG"], ["0", "5", "2"]]
    assert member.id in moldau.out
    assert [row["lag"] for row in moldau.json("group lag") if row["name"] == queue.group] == [2]
    with closing(PipelineMonitor(Connection.build(moldau.bootstrap, ""), timeout_s=30)) as monitor:
        (node,) = (node for node in monitor.sample().nodes if node.group == queue.group)
    assert (node.lag, node.detail) == (2, "share group, 1 member")


@pytest.mark.slow
def test_expired_locks_are_logged_and_described(moldau, queue, caplog):
    queue.configure({"share.record.lock.duration.ms": 1000, "moldau.share.retry.backoff.ms": 300_000})
    queue.produce(5)
    queue.member().fetch()
    warning = f"{queue.topic.name}-0: the locks of 5 records expired after 1000 ms"
    wait_until(lambda: warning in caplog.text, "the broker has warned")
    moldau(f"group describe {queue.group}")
    assert "expired locks 5  waiting for a retry 5" in moldau.out
    assert "max.poll.records" in moldau.out


def test_a_group_is_changed_only_without_members(moldau, queue):
    queue.produce(5)
    member = queue.member()
    forget = f"group delete-offsets {queue.group} --yes -t {queue.topic.name}"
    for command in (f"group reset {queue.group} --to 2 --yes", forget, f"group delete {queue.group} --yes"):
        assert "stop" in moldau(command, Exit.ERROR)
    member.leave()
    moldau(f"group reset {queue.group} --to 2 --yes")
    moldau(f"group reset {queue.group} --to +1 --dry-run")
    assert queue.progress() == (2, 3)
    assert "whole topics" in moldau(f"{forget}:0", Exit.USAGE)


def test_a_consumer_group_is_not_used_as_a_share_group(moldau, queue):
    reset = f"group reset {queue.group} -t {queue.topic.name} --to 0 --yes"
    moldau(f"group alter {queue.group} --reset share.auto.offset.reset")
    moldau(reset)
    for command in (f"{reset} --share", consume(queue)):
        assert "is a consumer group" in moldau(command, Exit.ERROR)


def test_a_login_that_cannot_list_share_groups_gets_a_warning(moldau, monkeypatch):
    monkeypatch.setattr(admin_client, "can_log_in", lambda _: False)
    assert "share groups cannot be read" in moldau("group list")


def test_unreadable_offsets_are_reported_and_prevent_a_reset(capsys):
    with ThreadedBroker() as broker:
        moldau = Commands(broker.bootstrap_servers, capsys)
        moldau(f"group reset g --share -t {broker.create_topic('t')} --to 0 --yes")
        broker.faults.disconnect("DescribeShareGroupOffsets", times=None)
        assert not moldau.json("group lag")[0]["lag_is_exact"]
        assert "not all offsets of share group g" in moldau.err
        assert "cannot be read" in moldau("group reset g -t t --to current --yes", Exit.ERROR)


def test_configs_are_validated_set_and_reset(moldau):
    limit = "share.delivery.count.limit"
    assert "group tuned" in moldau(f"group alter tuned --set {limit}=99", Exit.ERROR)
    moldau(f"group alter tuned --set {limit}=3 --dry-run")
    assert moldau.json("group configs tuned") == []
    assert moldau.json(f"group alter tuned --set {limit}=3") == [{"name": limit, "value": "3"}]
    assert moldau.json(f"group alter tuned --reset {limit}") == []
    assert [row["value"] for row in moldau.json("group configs tuned --all") if row["name"] == limit] == ["5"]


def test_a_count_uses_no_delivery_of_unprinted_records(moldau, queue):
    queue.produce(1, 3, 2)
    assert "4 records were printed" in moldau(f"{consume(queue)} -n 2 --value-format text")
    assert moldau.out == "0 1 2 3 "
    assert queue.member().fetch() == [(4, 5, 1)]


def test_a_count_uses_no_deliveries_in_other_partitions(moldau, queue):
    queue.topic = new_topic(queue.wire, 3)
    for partition in range(3):
        queue.produce(1, 1, partition=partition)
    moldau(f"{consume(queue)} -n 1")
    left = []
    for partition in range(3):
        member = queue.member(partition)
        left += [deliveries for first, last, deliveries in member.fetch() for _ in range(first, last + 1)]
        member.leave()
    assert left == [1] * (6 - len(moldau.out.split()))


def test_records_that_cannot_be_printed_are_not_accepted(moldau, queue, monkeypatch):
    def fail(*_):
        raise OSError("the output is full")

    queue.produce(2)
    monkeypatch.setattr(FormatSink, "write", fail)
    assert "2 records were not accepted" in moldau(
        f"{consume(queue)} -X share.acknowledgement.mode=implicit", Exit.ERROR
    )
    assert queue.member().fetch() == [(0, 1, 2)]


@pytest.mark.parametrize("option", ["--group g", "--offset start", "--exit", "--partition 0", "--filter-key k"])
def test_options_that_do_not_apply_are_rejected(moldau, option):
    assert f"{option.split()[0]} does not apply" in moldau(f"consume t --share-group g {option}", Exit.USAGE)


def test_an_old_client_library_is_named(moldau, queue, monkeypatch):
    monkeypatch.delattr(confluent_kafka, "ShareConsumer")
    assert "pip install" in moldau(consume(queue), Exit.ERROR)


def test_a_cluster_without_the_feature_names_the_upgrade(capsys):
    with ThreadedBroker() as broker:
        moldau = Commands(broker.bootstrap_servers, capsys)
        broker.create_topic("t")
        moldau("cluster downgrade --feature share.version=0 --yes")
        for command in ("consume t --share-group g", "group reset g --share -t t --to 0 --yes"):
            assert "upgrade --feature share.version=1" in moldau(command, Exit.ERROR)
        moldau("group describe g", Exit.NOT_FOUND)


@pytest.mark.slow
def test_a_group_is_applied_exported_and_pruned_with_its_dead_letter_topic(moldau, tmp_path):
    file = tmp_path / "queue.toml"

    def apply(text, expected=Exit.OK):
        file.write_text(text)
        return moldau(f"apply -f {file} --prune --yes", expected)

    assert "dlq.mail does not exist" in apply(GROUP, Exit.ERROR)
    assert "nothing was changed" in apply(f"{TOPIC}{GROUP}unknown = 1", Exit.ERROR)
    assert "4 of 4 changes" in apply(GROUP + TOPIC)
    moldau("export")
    assert "[groups.mailers.config]" in moldau.out
    assert "nothing to change" in apply(moldau.out)
    assert "would be pruned" in apply(GROUP, Exit.ERROR)
    assert "3 of 3 changes" in apply("topics = {}")
    assert moldau.json("group configs mailers") == []


@pytest.mark.slow
def test_the_operator_declares_a_tenants_queue(capsys, tmp_path):
    file = tmp_path / "queue.toml"
    file.write_text("[tenants.red]\n" + TOPIC.replace("dlq.", "red.dlq.") + GROUP.replace("mailers", '"red.mailers"'))
    with ThreadedBroker(
        config={"authorizer.class.name": STANDARD_AUTHORIZER, "super.users": "User:ANONYMOUS"}
    ) as broker:
        moldau = Commands(broker.bootstrap_servers, capsys)
        moldau(f"apply -f {file} --yes")
        moldau(f"diff -f {file}")
        moldau("group reset red.mailers --share -t red.dlq.mail --to 0 --yes")
        moldau("tenant delete red --yes")
        assert moldau.json("group list") == moldau.json("group configs red.mailers") == []


def test_an_export_without_the_right_to_list_group_configs_says_so(capsys):
    with ThreadedBroker() as broker:
        moldau = Commands(broker.bootstrap_servers, capsys)
        broker.faults.fail("ListConfigResources", "CLUSTER_AUTHORIZATION_FAILED", times=None)
        assert "group configs are not exported" in moldau("export")
        moldau("export groups", Exit.DENIED)


def pipeline(moldau):
    with closing(PipelineMonitor(Connection.build(moldau.bootstrap, ""), timeout_s=30)) as monitor:
        return monitor.sample()


@pytest.mark.slow
@pytest.mark.parametrize(("isolation", "lag"), [("read_uncommitted", 3), ("read_committed", 0)])
def test_aborted_records_are_lag_if_the_group_gets_them(moldau, queue, isolation, lag):
    queue.configure({"share.isolation.level": isolation})
    moldau(f"group reset {queue.group} --share -t {queue.topic.name} --to 0 --yes")
    connection = Connection.build(moldau.bootstrap, "")
    producer = connection.producer({"transactional.id": queue.group})
    producer.init_transactions(30)
    producer.begin_transaction()
    for _ in range(3):
        producer.produce(queue.topic.name, b"job")
    producer.flush(30)
    producer.abort_transaction(30)
    wait_until(lambda: moldau.json(f"group describe {queue.group}")["offsets"][0]["end"] == 4, "it is aborted")
    described = moldau.json(f"group describe {queue.group}")
    assert (described["lag"], described["lag_is_exact"]) == (lag, True)
    assert [node.lag for node in pipeline(moldau).nodes if node.group == queue.group] == [lag]
    with BrokerPool(connection) as brokers:
        state = cluster_state(brokers)
        now_ms = time.time_ns() // 1_000_000
        polled = LagReader().read(brokers, state.leaders, all_groups(brokers).groups, now_ms, state.topics)[queue.group]
    assert polled.records == lag
    assert polled.seconds(now_ms) is not None


@pytest.mark.slow
@pytest.mark.parametrize(("isolation", "end"), [("read_uncommitted", 3), ("read_committed", 2)])
def test_a_reset_to_the_end_does_not_split_an_open_transaction(moldau, queue, isolation, end):
    queue.configure({"share.isolation.level": isolation})
    queue.produce(2)
    connection = Connection.build(moldau.bootstrap, "")
    producer = connection.producer({"transactional.id": queue.group})
    producer.init_transactions(30)
    producer.begin_transaction()
    producer.produce(queue.topic.name, b"job")
    producer.flush(30)
    reset = f"group reset {queue.group} --share -t {queue.topic.name} --to latest --yes"
    assert [row["new"] for row in moldau.json(reset)] == [end]
    with BrokerPool(connection) as brokers:
        assert [
            step.new for step in plan_reset(brokers, queue.group, kind="latest", value="", topics=[], now_ms=0)
        ] == [end]
    producer.abort_transaction(30)


def test_a_reset_creates_a_share_group_if_the_name_has_configs_for_one(moldau, queue):
    moldau(f"group reset {queue.group} -t {queue.topic.name} --to 0 --yes")
    assert moldau.json(f"group describe {queue.group}")["type"] == "share"
    assert "use --share-group" in moldau(f"consume {queue.topic.name} -g {queue.group} --exit", Exit.ERROR)


def test_share_groups_are_listed_described_and_deleted_after_a_downgrade(capsys):
    with ThreadedBroker() as broker:
        moldau = Commands(broker.bootstrap_servers, capsys)
        moldau(f"group reset shared --share -t {broker.create_topic('t')} --to 0 --yes")
        moldau("group reset plain -t t --to 0 --yes")
        moldau("cluster downgrade --feature share.version=0 --yes")
        assert {row["name"]: row["lag_is_exact"] for row in moldau.json("group lag")} == {
            "plain": True,
            "shared": False,
        }
        assert "share.version=1" in moldau("group describe shared")
        assert "share.version=1" in moldau("group reset shared --to 0 --yes", Exit.ERROR)
        moldau("group delete shared --yes")
        assert [row["name"] for row in moldau.json("group list")] == ["plain"]


def test_settings_of_ordinary_consumers_are_ignored_or_named(moldau, queue):
    queue.produce(1)
    settings = "-X auto.offset.reset=earliest -X enable.auto.commit=false -X session.timeout.ms=45000"
    notes = moldau(f"{consume(queue)} -n 1 {settings}")
    assert "ignores auto.offset.reset, enable.auto.commit, session.timeout.ms" in notes
    assert "starts at the end" not in notes
    assert "topic.blacklist" in moldau(f"{consume(queue)} -n 1 -X topic.blacklist=x", Exit.USAGE)


def test_a_denied_fetch_has_a_reason():
    code = confluent_kafka.KafkaError.TOPIC_AUTHORIZATION_FAILED
    error = confluent_kafka.KafkaException(confluent_kafka.KafkaError(code, "ShareFetch failed for mail [0]: "))
    assert "authorization failed" in describe_error(error).message


@pytest.mark.slow
def test_a_pipe_that_is_not_read_takes_one_batch(moldau, queue):
    queue.produce(*[1] * 20)
    command = [sys.executable, "-m", "moldau", "consume", queue.topic.name, "--share-group", queue.group]
    with subprocess.Popen([*command, "-b", moldau.bootstrap], stdout=subprocess.PIPE) as process:
        try:
            wait_until(lambda: (queue.progress() or (0,))[0] > 0, "a job is accepted")
            time.sleep(0.5)  # the reader is busy
            process.stdout.close()
            process.wait(30)
        finally:
            process.kill()
    assert queue.member().fetch() == [(1, 19, 1)]


@pytest.mark.parametrize("option", ["--share-group", "--group"])
def test_a_group_takes_no_records_if_the_output_is_closed(moldau, queue, option, monkeypatch):
    queue.produce(1)
    monkeypatch.setattr(sys, "__stdout__", None)  # as Python does if a process starts without it
    assert "standard output is closed" in moldau(f"consume {queue.topic.name} {option} {queue.group} -n 1", Exit.USAGE)
    assert queue.member().fetch() == [(0, 0, 1)]


@pytest.mark.slow
def test_an_expired_lock_stops_the_command(moldau, queue, monkeypatch):
    queue.configure({"share.record.lock.duration.ms": "1000"})
    queue.produce(1, 1)
    monkeypatch.setattr(FormatSink, "write", lambda *_: time.sleep(2))
    assert "expired" in moldau(f"{consume(queue)} -n 2", Exit.ERROR)


@pytest.mark.parametrize(
    ("topic", "problem"),
    [
        ('[topics."dlq.mail"]\n', "does not allow dead letters"),
        (TOPIC + '"cleanup.policy" = "compact"\n', "is compacted"),
        (TOPIC.replace("dlq.mail", "failed"), "must start with"),
    ],
)
def test_nothing_is_applied_if_a_new_topic_cannot_take_dead_letters(moldau, tmp_path, topic, problem):
    file = tmp_path / "queue.toml"
    file.write_text("[topics.mail]\n" + topic + (GROUP if "dlq" in topic else GROUP.replace("dlq.mail", "failed")))
    assert problem in moldau(f"apply -f {file} --yes", Exit.ERROR)
    assert "mail" not in [row["name"] for row in moldau.json("topic list")]


@pytest.mark.slow
def test_the_dead_letter_topic_is_mapped_and_its_loss_is_reported(moldau, queue):
    topic = new_topic(queue.wire, name=f"dlq.{queue.group}", errors_deadletterqueue_group_enable="true").name
    queue.configure({"errors.deadletterqueue.topic.name": topic})
    queue.produce(1)
    member = queue.member()
    member.fetch()
    assert any(edge.dead_letter and edge.target.endswith(topic) for edge in pipeline(moldau).edges)
    moldau(f"topic delete {topic} --yes")
    member.acknowledge(0, 0, REJECT)
    assert "cannot write 1 dead letters" in moldau(f"group describe {queue.group}")
    (finding,) = dead_letters(Connection.build(moldau.bootstrap, ""))
    assert queue.group in finding.found
