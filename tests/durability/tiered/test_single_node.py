"""Tiered storage in a folder, with one broker and real clients."""

import base64
import shutil

import pytest
from confluent_kafka import KafkaException

from moldau.cli.common.errors import Exit
from moldau.cli.main import run
from tests.support.brokers.moldau_broker import MoldauBroker
from tests.support.brokers.process import StartFailed
from tests.support.brokers.threaded_broker import ThreadedBroker
from tests.support.cli.commands import Commands
from tests.support.waiting import wait_until
from tests.support.wire.topic_admin import make_topic
from tests.support.workloads.tiered_topic import (
    EARLIEST,
    FIRST_MS,
    LATEST_TIERED,
    MAX_TIMESTAMP,
    PATIENCE_S,
    QUICK_STAMPS,
    TIERED,
    TieredTopic,
    objects,
    tiered_settings,
    value_of,
)

pytestmark = pytest.mark.slow


@pytest.fixture
def folder(tmp_path):
    return tmp_path / "archive"


@pytest.fixture
def broker(request, tmp_path, folder):
    """Run a broker on a thread, unless the test asks for a process."""
    with getattr(request, "param", ThreadedBroker)(tmp_path / "node", tiered_settings(folder)) as running:
        yield running


@pytest.fixture
def topic(broker):
    make_topic(broker.bootstrap, "logs", configs=TIERED)
    return TieredTopic(broker.bootstrap)


@pytest.fixture
def moldau(broker, capsys):
    return Commands(broker.bootstrap, capsys)


def wait_for_log(broker, text):
    wait_until(lambda: text in broker.log_tail(200), f"the log says {text}")


def takeover_setting(broker):
    wait_for_log(broker, "moldau.remote.storage.takeover=")
    return broker.log_tail(200).rpartition("--set ")[2].partition("`")[0]


@pytest.mark.essential
@pytest.mark.parametrize("broker", [MoldauBroker], indirect=True)
def test_records_are_read_by_offset_and_time_after_a_trim_and_a_kill(broker, topic, moldau):
    topic.write(range(500))
    topic.wait_remote(500)
    moldau("topic trim logs --before 7 --yes")
    broker.kill()
    broker.configs |= QUICK_STAMPS  # if the bucket has missed the trim, uploads wait for the stamps too
    broker.start()
    topic.write(range(500, 510))
    assert topic.read() == list(range(7, 510))
    assert topic.read(333, **{"fetch.message.max.bytes": 600, "fetch.wait.max.ms": 0}) == list(range(333, 510))
    assert [topic.offset(FIRST_MS + number) for number in (7, 17, 499, 505, 510)] == [7, 17, 499, 505, -1]
    topic.wait_remote(510)
    assert [topic.offset(special) for special in (EARLIEST, LATEST_TIERED, MAX_TIMESTAMP)] == [7, 509, 509]


def test_aborted_records_stay_hidden_and_open_transactions_stay_local(topic):
    long, short = (topic.producer(**{"transactional.id": name}) for name in ("long", "short"))
    for producer in (long, short):
        producer.init_transactions(PATIENCE_S)
    topic.write(range(100))
    long.begin_transaction()
    committed = list(range(100))
    for first in range(100, 700, 100):
        topic.write(range(first, first + 10), long)
        short.begin_transaction()
        topic.write(numbers := range(first + 10, first + 100), short)
        committed += numbers if first % 200 else ()
        (short.commit_transaction if first % 200 else short.abort_transaction)(PATIENCE_S)
    topic.wait_remote(1)
    assert topic.offset(LATEST_TIERED) < 100
    long.abort_transaction(PATIENCE_S)
    topic.wait_remote(700)
    assert topic.read() == committed
    assert topic.read(250, **{"fetch.message.max.bytes": 600}) == [number for number in committed if number > 300]
    assert topic.read(**{"isolation.level": "read_uncommitted"}) == list(range(700))


def test_trimming_retention_and_deletion_remove_objects(broker, topic, folder, moldau):
    topic.write(range(600))
    topic.wait_remote(600)
    count = len(objects(folder))
    moldau("topic trim logs --before 301 --yes")
    broker.configs |= QUICK_STAMPS
    broker.restart()
    assert topic.read() == list(range(301, 600))
    wait_until(lambda: len(objects(folder)) < 0.7 * count, "half of the objects are gone")
    moldau("topic alter logs --set retention.bytes=10000")
    wait_until(lambda: topic.offset(EARLIEST) > 440, "older records expire")
    assert 70 <= len(topic.read()) < 160
    moldau("topic delete logs --yes --purge")
    wait_until(lambda: not objects(folder), "nothing is left")


def test_tiering_ends_only_with_the_deletion_of_its_records(topic, folder, moldau):
    topic.write(range(100))
    topic.wait_remote(100)
    assert "delete.on.disable" in moldau("topic alter logs --set remote.storage.enable=false", Exit.ERROR)
    moldau("topic alter logs --set remote.storage.enable=false --set remote.log.delete.on.disable=true")
    topic.write(range(100, 200))
    assert topic.read() == list(range(100, 200))
    wait_until(lambda: not objects(folder), "nothing is left")
    enable = f"topic alter logs --set remote.storage.enable=true -b {topic.bootstrap}".split()
    wait_until(lambda: run(enable) == Exit.OK, "it can be enabled again")
    topic.wait_remote(200)
    assert topic.read() == list(range(100, 200))


@pytest.mark.parametrize(
    ("damage", "victim"),
    [("changed", "0000.log"), ("changed", "index.json"), ("changed", "manifest.json"), ("missing", "manifest.json")],
)
def test_a_damaged_object_is_an_error_for_its_reader(broker, topic, folder, victim, damage):
    topic.write(range(80))
    topic.wait_remote(80)
    broker.stop()
    path = min(path for path in objects(folder) if path.name.endswith(victim))
    content = path.read_bytes()
    path.unlink() if damage == "missing" else path.write_bytes(content.replace(b"1", b"2"))
    broker.start()
    with pytest.raises(KafkaException, match="INVALID_MSG"):
        topic.read(0)
    path.write_bytes(content)
    broker.restart()
    assert topic.read() == list(range(80))


def test_a_broker_without_tiered_storage_does_not_serve_a_part_of_a_topic(broker, topic):
    broker.stop()
    broker.configs["remote.log.storage.system.enable"] = "false"
    with pytest.raises(StartFailed, match=r"has tiered topics \(logs\)"):
        broker.start()
    broker.configs["remote.log.storage.system.enable"] = "true"
    broker.start()


def test_a_lost_partition_takes_no_records_during_an_outage(broker, topic, folder):
    broker.configs["unclean.leader.election.enable"] = "true"
    topic.write(range(200))
    topic.wait_remote(200)
    broker.stop()
    shutil.rmtree(broker.data_dir / "logs-0")
    away = folder.rename(folder.with_name("away"))
    broker.start()
    wait_for_log(broker, "it rejects writes until")
    (producer := topic.producer(**{"message.timeout.ms": 1000})).produce("logs", value_of(999))
    producer.flush(PATIENCE_S)
    away.rename(folder)
    topic.write(range(200, 300))
    topic.wait_remote(300)
    assert topic.read() == list(range(300))
    assert "new records reuse the offsets" in broker.log_tail(200)


def test_an_unused_partition_takes_records_during_an_outage(broker, topic, folder):
    wait_until((broker.data_dir / "logs-0" / "moldau-remote-start").exists, "the log is noted as unused")
    wait_until(lambda: objects(folder), "the manifest is written")
    broker.stop()
    away = folder.rename(folder.with_name("away"))
    folder.write_text("not a folder")
    broker.start()
    topic.write(range(100))
    folder.unlink()
    away.rename(folder)
    topic.wait_remote(100)
    broker.restart()
    assert topic.read() == list(range(100))


def test_an_empty_mount_point_is_used_only_on_request(broker, topic, folder, moldau):
    topic.write(range(1))
    wait_until(lambda: objects(folder) and has_seen_claim(broker), "the claim is confirmed")
    broker.restart()
    folder.rename(folder.with_name("unmounted"))
    folder.mkdir()
    topic.write(range(1, 200))
    wait_for_log(broker, "and share any file:// folder")
    assert not objects(folder)
    moldau(f"cluster alter --default --set {takeover_setting(broker)}")
    topic.wait_remote(200)
    assert topic.read() == list(range(200))


def has_seen_claim(broker):
    return any(b"claimed" in path.read_bytes() for path in broker.data_dir.glob("__cluster_metadata-0/*.log"))


def test_the_maximum_timestamp_is_found_after_a_trim(topic, moldau):
    producer = topic.producer()
    for number in range(200):
        producer.produce("logs", value_of(number), timestamp=FIRST_MS + {41: 900, 90: 800}.get(number, number))
        producer.flush(PATIENCE_S)
    topic.wait_remote(200)
    moldau("topic trim logs:0 --before 42 --yes")
    assert topic.offset(MAX_TIMESTAMP) in (41, 90)


def test_a_second_cluster_does_not_write_to_the_prefix(tmp_path, broker, topic, folder):
    topic.write(range(100))
    topic.wait_remote(100)
    before = sorted(objects(folder))
    with ThreadedBroker(tmp_path / "other", tiered_settings(folder)) as other:
        make_topic(other.bootstrap, "logs", configs=TIERED)
        TieredTopic(other.bootstrap).write(range(100))
        wait_for_log(other, "the prefix belongs to cluster")
    assert sorted(objects(folder)) == before


def test_a_restored_cluster_keeps_newer_objects_even_after_a_takeover(tmp_path, broker, topic, folder, moldau):
    topic.write(range(100))
    topic.wait_remote(100)
    assert run(["backup", str(tmp_path / "backup"), "--data-dir", str(broker.data_dir)]) == Exit.OK
    topic.write(range(100, 300))
    topic.wait_remote(300)
    broker.stop()
    before = {path: path.read_bytes() for path in objects(folder)}
    shutil.rmtree(broker.data_dir)
    assert run(["restore", str(tmp_path / "backup"), "--data-dir", str(broker.data_dir)]) == Exit.OK
    broker.start()
    broker.restart()
    topic.write(range(1000, 1300))
    wait_for_log(broker, "restored from a backup")
    assert topic.read() == [*range(100), *range(1000, 1300)]
    assert {path: path.read_bytes() for path in objects(folder)} == before
    moldau(f"cluster alter --default --set {takeover_setting(broker)}")
    topic.wait_remote(400)
    assert topic.read() == [*range(100), *range(1000, 1300)]
    assert all(path.read_bytes() == content for path, content in before.items() if path.name != "manifest.json")


def test_objects_are_encrypted_and_an_old_key_can_be_retired(tmp_path, folder):
    old, new = (f"{name}:{base64.b64encode(name.encode() * 32).decode()}\n" for name in "ab")
    (keys := tmp_path / "keys").write_text(old)
    settings = {**tiered_settings(folder), "moldau.remote.storage.key.file": str(keys)}
    with ThreadedBroker(tmp_path / "node", settings) as broker:
        make_topic(broker.bootstrap, "logs", configs=TIERED)
        topic = TieredTopic(broker.bootstrap)
        topic.write(range(100))
        topic.wait_remote(100)
        assert not any(value_of(7) in path.read_bytes() for path in objects(folder))
        keys.write_text(new)
        with pytest.raises(KafkaException, match="INVALID_MSG"):
            topic.read()
        wait_for_log(broker, "this node has no key a")
        keys.write_text(new + old)
        topic.write(range(100, 200))
        topic.wait_remote(200)
        keys.write_text(new)
        broker.restart()
        assert topic.read() == list(range(200))
        keys.write_text(old.replace("a:", "b:"))
        broker.restart()
        wait_for_log(broker, "this node's key b differs")
        broker.stop()
        del broker.configs["moldau.remote.storage.key.file"]
        broker.start()
        wait_for_log(broker, "this node has no keys")
