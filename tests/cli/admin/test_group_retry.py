"""`moldau group retry`."""

import random
import shutil
import time

import pytest

from moldau.cli.common.errors import Exit
from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.core.coordinators.share.in_flight import REJECT
from moldau.core.protocol.batch import Record, build_batch
from tests.support.cli.commands import Commands
from tests.support.coordinators.share_queue import SETTINGS, Queue, share_broker
from tests.support.scale import only_in_prove
from tests.support.security.user_queue import UserQueue
from tests.support.tenants import tenant_broker
from tests.support.wire.simple_requests import new_topic, produce, wait_for_topic

pytestmark = pytest.mark.slow

COPY = "errors.deadletterqueue.copy.record.enable"
QUICK = {"transaction.state.log.num.partitions": "1", "moldau.durability": "page-cache"}


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    with share_broker(tmp_path_factory.mktemp("broker"), QUICK) as running:
        yield running


@pytest.fixture
def moldau(broker, capsys):
    return Commands(f"127.0.0.1:{broker.port}", capsys)


@pytest.fixture
def queue(broker):
    with Queue(broker) as made:
        made.letters = new_topic(made.wire, name=f"dlq.{made.group}", errors_deadletterqueue_group_enable="true").name
        made.configure({"errors.deadletterqueue.topic.name": made.letters})
        yield made


def reject(queue, last, partition=0):
    member = queue.member(partition)
    member.fetch()
    assert member.acknowledge(0, last, REJECT) == 0
    member.leave()


def write(moldau, topic, value, headers):
    producer = Connection.build(moldau.bootstrap, "").producer({})
    producer.produce(topic, value, headers=headers)
    assert producer.flush(30) == 0


def send(queue, *values, timestamp=1, compression="none"):
    batch = [Record(offset, timestamp, None, value) for offset, value in enumerate(values)]
    assert produce(queue.wire, queue.topic, build_batch(batch, compression=compression)).error_code == 0


def open_transaction(moldau, queue):
    producer = Connection.build(moldau.bootstrap, "").producer({"transactional.id": queue.group})
    producer.init_transactions(60)
    producer.begin_transaction()
    producer.produce(queue.topic.name, b"job")
    assert producer.flush(30) == 0
    return producer


def letter_headers(group, topic, offset=0):
    context = {"group": group, "topic": topic, "partition": "0", "offset": str(offset)}
    return {f"__dlq.errors.{name}": text for name, text in context.items()}


def write_letters(moldau, letters, group, topic, values):
    for value in values:
        write(moldau, letters, value, letter_headers(group, topic))


def records(moldau, topic, form="%p:%v:%h"):
    moldau(f"consume {topic} --exit -f '{form} '")
    return moldau.out.split()


@pytest.mark.parametrize("copy", ["true", "false"])
def test_jobs_return_once_to_their_topic_and_partition(moldau, queue, copy):
    queue.configure({COPY: copy})
    first = queue.topic.name
    write(moldau, first, b"job", {"trace": "7"})
    reject(queue, 0)
    queue.topic = new_topic(queue.wire, 3)
    queue.produce(2, partition=2)
    reject(queue, 1, partition=2)
    write(moldau, queue.letters, b"foreign", letter_headers("another", first))

    assert "would queue 3 jobs" in moldau(f"group retry {queue.group} --dry-run")
    assert "skipped 1 record that" in moldau.err
    assert len(records(moldau, first)) == 1
    assert "other groups" in moldau(f"group retry {queue.group}")
    assert "no new dead letters" in moldau(f"group retry {queue.group}")
    assert records(moldau, first) == ["0:job:trace=7"] * 2
    assert records(moldau, queue.topic.name) == ["2:job-0:", "2:job-1:"] * 2


@pytest.mark.parametrize(("copy", "value"), [("true", None), ("false", b"job")])
def test_a_job_that_is_a_dead_letter_itself_keeps_its_headers(moldau, queue, copy, value):
    queue.configure({COPY: copy})
    headers = {
        **letter_headers("first", "mail"),
        "__dlq.errors.original.group": "x",
        "__dlq.errors.transaction": "open",
    }
    write(moldau, queue.topic.name, value, headers)
    reject(queue, 0)
    assert "queued 1 job again" in moldau(f"group retry {queue.group}")
    failed, retried = records(moldau, queue.topic.name)
    assert retried == failed


@pytest.mark.parametrize("policy", ["compact,delete", "delete"])
def test_a_job_replaces_a_newer_value_of_its_key_only_on_request(moldau, queue, policy):
    moldau(f"topic alter {queue.topic.name} --set cleanup.policy={policy}")
    batch = build_batch([Record(0, 1, b"ann", b"old"), Record(1, 1, b"ann", b"new")])
    assert produce(queue.wire, queue.topic, batch).error_code == 0
    reject(queue, 0)
    if policy != "delete":
        for option in ("--dry-run", ""):
            assert "is compacted. --overwrite" in moldau(f"group retry {queue.group} {option}", Exit.ERROR)
        assert records(moldau, queue.topic.name, "%v")[-1] == "new"
    moldau(f"group retry {queue.group} {'' if policy == 'delete' else '--overwrite'}")
    assert records(moldau, queue.topic.name, "%v")[-1] == "old"


def test_jobs_that_cannot_be_recovered_are_reported_and_not_queued(moldau, queue):
    queue.produce(1, 1)
    reject(queue, 1)
    moldau(f"topic trim {queue.topic.name} --before 1 --yes")
    write(moldau, queue.letters, b"job", letter_headers(queue.group, "gone"))
    write(moldau, queue.letters, b"job", letter_headers(queue.group, queue.topic.name, "x"))
    messages = moldau(f"group retry {queue.group}", Exit.ERROR)
    for text in (
        "original was deleted",
        "does not exist",
        "do not identify the original record",
        "3 jobs cannot be recovered",
    ):
        assert text in messages
    assert records(moldau, queue.topic.name, "%o:%v") == ["1:job-0", "2:job-0"]


def test_a_record_of_a_recreated_topic_is_not_taken_for_the_original(moldau, queue):
    send(queue, b"failed", b"kept")
    reject(queue, 1)
    moldau(f"topic delete {queue.topic.name} --yes")
    moldau(f"topic create {queue.topic.name} --partitions 1")
    queue.topic = wait_for_topic(queue.wire, queue.topic.name)
    send(queue, b"another", b"kept")
    assert "is not the original" in moldau(f"group retry {queue.group}", Exit.ERROR)
    assert records(moldau, queue.topic.name, "%v") == ["another", "kept", "kept"]


def test_a_dead_letter_needs_a_copy_or_a_checksum(moldau, queue):
    send(queue, b"unrelated")
    write(moldau, queue.letters, None, letter_headers(queue.group, queue.topic.name))
    write(moldau, queue.letters, None, letter_headers(queue.group, queue.topic.name, 1))
    messages = moldau(f"group retry {queue.group}", Exit.ERROR)
    assert "no checksum" in messages
    assert "original was deleted" in messages
    assert records(moldau, queue.topic.name, "%v") == ["unrelated"]


def test_a_job_with_a_future_timestamp_is_queued(moldau, queue):
    send(queue, b"job", timestamp=int(time.time() * 1000) + 120_000)
    reject(queue, 0)
    moldau(f"group retry {queue.group}")
    assert records(moldau, queue.topic.name, "%v") == ["job", "job"]


@pytest.mark.parametrize("size", [*only_in_prove(2 << 20), 9 << 20])  # the broker does not decode the larger one
def test_a_job_that_fits_only_compressed_is_queued(moldau, queue, size):
    send(queue, bytes(size), b"small", compression="zstd")
    reject(queue, 1)
    moldau(f"group retry {queue.group}")
    assert records(moldau, queue.topic.name, "%V") == [str(size), "5"] * 2


def test_dead_letters_that_were_deleted_between_two_runs_are_reported(moldau, queue):
    moldau(f"group retry {queue.group}")
    send(queue, b"a", b"b", b"c")
    reject(queue, 2)
    moldau(f"topic trim {queue.letters} --before 2 --yes")
    assert "offsets 0 to 1" in moldau(f"group retry {queue.group}", Exit.ERROR)
    assert "warning" not in moldau(f"group retry {queue.group}")
    assert records(moldau, queue.topic.name, "%v") == ["a", "b", "c", "c"]


def test_dead_letters_that_were_deleted_from_an_added_partition_are_reported(moldau, queue):
    letters = new_topic(queue.wire, 2).name
    cluster = Admin(Connection.build(moldau.bootstrap, ""))
    cluster.commit(f"{queue.group}-moldau-retry", {(letters, 0): 0})  # as by a run before partition 1 existed
    producer = Connection.build(moldau.bootstrap, "").producer({})
    producer.produce(letters, b"job", partition=1)
    assert producer.flush(30) == 0
    moldau(f"topic trim {letters} --before end --yes")
    assert "offsets 0 to 0" in moldau(f"group retry {queue.group} --from {letters}", Exit.ERROR)


def test_a_first_run_on_a_trimmed_topic_warns_once(moldau, queue):
    write_letters(moldau, queue.letters, queue.group, queue.topic.name, "abc")
    moldau(f"topic trim {queue.letters} --before 2 --yes")
    assert "starts at offset 2" in moldau(f"group retry {queue.group}")
    assert "warning" not in moldau(f"group retry {queue.group}")
    assert records(moldau, queue.topic.name, "%v") == ["c"]


def test_an_offset_after_the_end_restarts_at_the_first_dead_letter(moldau, queue):
    write_letters(moldau, queue.letters, queue.group, queue.topic.name, "ab")
    Admin(Connection.build(moldau.bootstrap, "")).commit(f"{queue.group}-moldau-retry", {(queue.letters, 0): 5})
    assert "truncated, so it is read from its start" in moldau(f"group retry {queue.group}")
    assert records(moldau, queue.topic.name, "%v") == ["a", "b"]


@pytest.mark.parametrize("offset_survives", [False, True])
def test_a_recreated_dead_letter_topic_is_read_from_its_start(moldau, queue, offset_survives):
    cluster = Admin(Connection.build(moldau.bootstrap, ""))
    progress_group = f"{queue.group}-moldau-retry"
    key = (queue.letters, 0)
    write_letters(moldau, queue.letters, queue.group, queue.topic.name, "ab")
    moldau(f"group retry {queue.group}")
    offset, metadata = cluster.committed_with_metadata(progress_group)[key]
    moldau(f"topic delete {queue.letters} --yes")
    moldau(f"topic create {queue.letters} --partitions 1")
    wait_for_topic(queue.wire, queue.letters)
    write_letters(moldau, queue.letters, queue.group, queue.topic.name, "xyz")
    if offset_survives:  # the coordinator deletes it with the topic, but a run at that time can commit it again
        cluster.commit(progress_group, {key: offset}, {key: metadata})
    assert ("created again" in moldau(f"group retry {queue.group}")) == offset_survives
    assert records(moldau, queue.topic.name, "%v") == list("abxyz")


@pytest.mark.parametrize(
    ("new", "was_reset"), [("xyz", False), ("xyz", True), pytest.param("x", False, marks=pytest.mark.prove)]
)
def test_dead_letters_that_reuse_truncated_offsets_are_queued(tmp_path, capsys, new, was_reset):
    data = tmp_path / "data"
    replica = tmp_path / "replica"
    retry = "group retry workers --from dlq.jobs"
    with share_broker(data, QUICK) as broker:
        moldau = Commands(f"127.0.0.1:{broker.port}", capsys)
        for topic in ("jobs", "dlq.jobs"):
            moldau(f"topic create {topic} --partitions 1")
        write_letters(moldau, "dlq.jobs", "workers", "jobs", "a")
        moldau(retry)
    (log,) = data.rglob("dlq.jobs-0")
    shutil.copytree(log, replica)
    with share_broker(data, QUICK) as broker:
        moldau = Commands(f"127.0.0.1:{broker.port}", capsys)
        write_letters(moldau, "dlq.jobs", "workers", "jobs", "bc")
        assert "warning" not in moldau(retry)  # a new leader epoch alone is no truncation
        if was_reset:
            moldau("group reset workers-moldau-retry -t dlq.jobs:0 --to 3 --yes")
            assert "no new dead letters" in moldau(retry)
    shutil.rmtree(log)
    shutil.copytree(replica, log)
    with share_broker(data, QUICK) as broker:
        moldau = Commands(f"127.0.0.1:{broker.port}", capsys)
        write_letters(moldau, "dlq.jobs", "workers", "jobs", new)
        assert ("read from its start" if was_reset else "truncated to offset 1") in moldau(retry)
        assert "warning" not in moldau(retry)
        assert records(moldau, "jobs", "%v") == list(("abca" if was_reset else "abc") + new)


@pytest.mark.parametrize(
    ("copy", "fails_while_open", "commits"),
    [("true", True, True), ("true", True, False), ("false", False, True), ("false", False, False)],
)
def test_a_job_is_queued_only_if_its_transaction_is_committed(moldau, queue, copy, fails_while_open, commits):
    queue.configure({COPY: copy})
    producer = open_transaction(moldau, queue)
    if fails_while_open:
        reject(queue, 0)
        assert "still open" in moldau(f"group retry {queue.group} --timeout 2", Exit.ERROR)
    (producer.commit_transaction if commits else producer.abort_transaction)(60)
    if not fails_while_open:
        reject(queue, 0)
    messages = moldau(f"group retry {queue.group}", Exit.OK if commits else Exit.ERROR)
    assert ("was aborted" in messages) != commits
    assert records(moldau, queue.topic.name, "%v") == (["job", "job"] if commits else [])


def test_a_group_with_a_dot_leaves_the_dead_letters_of_its_namesake_alone(moldau, queue):
    new_topic(queue.wire, name=f"dlq.{queue.topic.name}")
    send(queue, b"job")
    reject(queue, 0)
    assert "skipped 1 record that" in moldau(f"group retry dlq.{queue.group} --from {queue.letters}")


def test_the_next_run_continues_with_a_job_that_was_not_written(moldau, queue):
    for value in (b"a", random.Random(1).randbytes(2000), b"c"):
        write(moldau, queue.letters, value, letter_headers(queue.group, queue.topic.name))
    moldau(f"topic alter {queue.topic.name} --set max.message.bytes=1000")
    assert "cannot be written" in moldau(f"group retry {queue.group}", Exit.ERROR)
    moldau(f"topic alter {queue.topic.name} --set max.message.bytes=10000")
    moldau(f"group retry {queue.group}")
    assert records(moldau, queue.topic.name, "%V") == ["1", "2000", "1"]


def test_a_tenant_and_the_operator_retry_the_tenants_jobs(tmp_path, capsys):
    with tenant_broker(tmp_path, SETTINGS, ("red",)) as site, UserQueue(site, "red/admin") as queue:
        queue.add_dead_letter_topic()
        member = queue.member()
        for offset, (user, prefix) in enumerate([("red/admin", ""), ("root", "red.")]):
            if not offset:
                queue.produce(b"job")
            member.fetch()
            assert member.acknowledge(offset, offset, REJECT) == 0
            connection = site.connection(user)
            login = " ".join(f"-X {key}={value}" for key, value in connection.settings.items())
            rows = Commands(connection.bootstrap, capsys).json(f"group retry {prefix}{queue.group} {login}")
            assert [row["source"] for row in rows] == [f"{prefix}{queue.topic.name}-0@{offset}"]


def test_the_jobs_of_a_deleted_tenant_are_queued(tmp_path, capsys):
    with tenant_broker(tmp_path, SETTINGS, ("red",)) as site:
        with UserQueue(site, "red/admin") as queue:
            queue.add_dead_letter_topic()
            queue.produce(b"job")
            member = queue.member()
            member.fetch()
            assert member.acknowledge(0, 0, REJECT) == 0
            member.leave()
        connection = site.connection("root")
        login = " ".join(f"-X {key}={value}" for key, value in connection.settings.items())
        moldau = Commands(connection.bootstrap, capsys)
        moldau(f"tenant delete red --keep-data --yes {login}")
        rows = moldau.json(f"group retry red.{queue.group} {login}")
        assert [(row["source"], row["problem"]) for row in rows] == [(f"red.{queue.topic.name}-0@0", None)]
