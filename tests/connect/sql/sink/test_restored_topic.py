"""A sink stops when its topic has lost records that it wrote, and only then."""

from __future__ import annotations

import shutil
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from confluent_kafka import TopicPartition
from obstore.store import MemoryStore

from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.connect.runtime.config import validate_config
from moldau.connect.runtime.offsets import offset_admin
from moldau.connect.runtime.offsets.repair import RepairMode, repair
from moldau.connect.runtime.sink.offset_check import SinkHistoryLost
from moldau.connect.runtime.sink.sink_task import SinkTask
from moldau.connect.runtime.worker_settings import WorkerSettings
from moldau.core.base.errors import ConfigError
from tests.connect.sql.conftest import Target
from tests.support.apps import s3_memory
from tests.support.apps.connect_rig import QUICK, ConnectRig
from tests.support.brokers.in_process import InProcessBroker, UnsyncedFiles
from tests.support.clients.producing import ProducerRecord, produce
from tests.support.scale import only_in_prove, prove_after_first
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

PLACE = ("lines", 0)
FIRST = {"kafka_topic": "lines", "kafka_partition": 0}
STORED_OFFSET = """SELECT next_offset FROM moldau_connect_offsets WHERE topic = 'lines' AND "partition" = 0"""


class Node:
    """A broker that can go back to a backup, and a sink that reads from it."""

    def __init__(self, directory: Path, target: Target) -> None:
        self.directory = directory
        self._target = target
        self._settings = {"offsets.topic.num.partitions": "1", "transaction.state.log.num.partitions": "1"}
        self.broker = InProcessBroker(directory / "data", self._settings, files=UnsyncedFiles())
        self.broker.start()
        self._settings["listeners"] = f"PLAINTEXT://127.0.0.1:{self.broker.port}"
        self.connection = Connection.build(f"127.0.0.1:{self.broker.port}", "")
        self.admin = Admin(self.connection)
        self.admin.create_topic("lines", 2, 1, {})
        self.rig = ConnectRig(directory, self.connection)
        self.config = {
            "name": "c",
            "connector.class": "JdbcSink",
            "topics": "lines",
            "connection.url": target.url,
            "auto.create": "true",
            "value.converter.schemas.enable": "false",
        }

    def write_numbers(self, *numbers: int, partition: int = 0) -> None:
        records = [ProducerRecord(b'{"n":%d}' % number, partition=partition) for number in numbers]
        produce(self.connection, "lines", records)

    def run_sink(self) -> BaseException | None:
        return self.rig.once(self.config).failure

    def repair(self, mode: RepairMode = "reread") -> str:
        settings = WorkerSettings(QUICK)
        return repair(validate_config(self.config, settings), settings, self.connection, mode)

    def back_up(self) -> None:
        shutil.copytree(self.directory / "data", self.directory / "backup")

    def fork(self, *numbers: int) -> None:
        """Take a backup, and add these records to it. Both logs continue in one leader epoch, which hides a restore."""
        self.back_up()
        elsewhere = {**self._settings, "listeners": "PLAINTEXT://127.0.0.1:0"}
        with InProcessBroker(self.directory / "backup", elsewhere, files=UnsyncedFiles()) as broker:
            producer = Connection.build(f"127.0.0.1:{broker.port}", "").producer({})
            for number in numbers:
                producer.produce("lines", b'{"n":%d}' % number, partition=0)
            producer.flush()
            del producer
        self.restore("data")

    def restore(self, directory: str = "backup") -> None:
        self.broker.stop()
        self.broker = InProcessBroker(self.directory / directory, self._settings, files=UnsyncedFiles())
        self.broker.start()
        self.admin = Admin(self.connection)

    def lose_written_records(self) -> None:
        self.write_numbers(1, 2)
        assert self.run_sink() is None
        self.back_up()
        self.write_numbers(3, 4)
        self.write_numbers(5, partition=1)
        assert self.run_sink() is None
        self.restore()

    def rows(self) -> list[int]:
        return [number for (number,) in self._target.sql('SELECT n FROM "lines" ORDER BY n')]


@pytest.fixture
def node(tmp_path: Path, sqlite: Target) -> Iterator[Node]:
    started = Node(tmp_path, sqlite)
    yield started
    started.broker.stop()


def test_other_records_at_its_offsets_stop_a_sink_until_it_is_repaired(node: Node) -> None:
    node.lose_written_records()
    node.write_numbers(101, 102, 103)
    node.write_numbers(104, partition=1)
    failure = node.run_sink()
    assert isinstance(failure, SinkHistoryLost)
    assert "(lines-0 at offset 3, lines-1 at offset 0)" in str(failure)
    assert "`moldau connector repair c`" in str(failure)
    assert node.rows() == [1, 2, 3, 4, 5]

    outcome = node.repair()
    assert "continues lines-0 at offset 2, lines-1 at offset 0" in outcome
    for message in str(failure), outcome:
        assert "`moldau connector repair c --rebuild`, which empties" in message
    assert node.run_sink() is None
    assert node.rows() == [1, 2, 3, 4, 5, 101, 102, 103, 104]


@pytest.mark.parametrize("changes", [None, [(FIRST, {"kafka_offset": 0})], *only_in_prove([(FIRST, None)])])
def test_a_change_of_offsets_that_the_group_rejects_keeps_the_stored_offsets(
    node: Node, sqlite: Target, changes: list[offset_admin.ConnectorOffsetChange] | None
) -> None:
    settings = WorkerSettings(QUICK)
    with node.rig.worker() as worker:
        worker.create(node.config)
        node.write_numbers(1, 2)
        wait_until(lambda: node.admin.committed("connect-c").get(PLACE) == 2)
        with pytest.raises(offset_admin.OffsetsNotAltered, match=r"has members.*No offset was changed"):
            offset_admin.alter_offsets(validate_config(node.config, settings), settings, node.connection, changes)
        assert sqlite.sql(STORED_OFFSET) == [(2,)]


@pytest.mark.parametrize("changes", prove_after_first([[(FIRST, None)], None]))
def test_stored_offsets_are_reset_although_the_group_does_not_exist(
    node: Node, sqlite: Target, changes: list[offset_admin.ConnectorOffsetChange] | None
) -> None:
    node.write_numbers(1, 2)
    assert node.run_sink() is None
    node.admin.delete_group("connect-c")
    settings = WorkerSettings(QUICK)
    offset_admin.alter_offsets(validate_config(node.config, settings), settings, node.connection, changes)
    assert sqlite.sql(STORED_OFFSET) == []


def test_a_shorter_log_stops_a_sink_also_after_the_evidence_is_gone(node: Node) -> None:
    node.lose_written_records()
    assert isinstance(node.run_sink(), SinkHistoryLost)
    node.write_numbers(101, 102, 103)
    node.admin.delete_records({PLACE: 4})
    assert "lines-0 at offset 3" in str(node.run_sink())
    assert node.rows() == [1, 2, 3, 4, 5]


def test_a_sink_without_epochs_warns_if_its_last_record_is_removed_and_its_group_went_back(
    node: Node, sqlite: Target, caplog: pytest.LogCaptureFixture
) -> None:
    node.lose_written_records()
    sqlite.sql("ALTER TABLE moldau_connect_offsets DROP COLUMN last_epoch")
    node.write_numbers(101, 102, 103)
    node.write_numbers(104, partition=1)
    node.admin.delete_records({PLACE: 4, ("lines", 1): 1})
    task = node.rig.once(node.config)
    assert task.failure is None
    assert task.counts["unconfirmed_offsets"] == 2
    assert "continues lines-0 at offset 4, but its group is at 2" in caplog.text
    node.admin.delete_records({PLACE: 5})
    assert not node.rig.once(node.config).counts["unconfirmed_offsets"]


@pytest.mark.essential
def test_a_shorter_log_stops_a_sink_with_offsets_of_an_earlier_release(node: Node, sqlite: Target) -> None:
    node.lose_written_records()
    sqlite.sql("ALTER TABLE moldau_connect_offsets DROP COLUMN last_record")
    assert "lines-0 at offset 3" in str(node.run_sink())


def test_an_offset_without_topic_id_does_not_stop_a_sink_of_a_recreated_topic(node: Node, sqlite: Target) -> None:
    node.write_numbers(1, 2, 3)
    assert node.run_sink() is None
    sqlite.sql("UPDATE moldau_connect_offsets SET topic_id = NULL, last_record = NULL")
    node.admin.delete_topic("lines")
    node.admin.create_topic("lines", 2, 1, {})
    wait_until(lambda: not node.admin.committed("connect-c"))
    node.write_numbers(4)
    assert node.run_sink() is None
    assert node.rows() == [1, 2, 3, 4]


def test_a_sink_that_runs_through_a_restore_does_not_write_the_topic_again(node: Node) -> None:
    with node.rig.worker() as worker:
        (task,) = worker.create(node.config).tasks
        node.write_numbers(1, 2)
        wait_until(lambda: task.records == 2)
        node.back_up()
        node.write_numbers(3, 4)
        wait_until(lambda: task.records == 4)
        node.restore()
        node.write_numbers(101)
        wait_until(lambda: isinstance(task.failure, SinkHistoryLost) or len(node.rows()) > 4)
    assert node.rows() == [1, 2, 3, 4]


def test_a_running_sink_stops_although_the_log_has_grown_past_its_offset(
    node: Node, caplog: pytest.LogCaptureFixture
) -> None:
    node.config["consumer.override.session.timeout.ms"] = "60000"
    with node.rig.worker() as worker:
        (task,) = worker.create(node.config).tasks
        node.write_numbers(1, 2)
        wait_until(lambda: task.records == 2)
        node.fork(101, 102, 103)
        node.write_numbers(3, 4)
        wait_until(lambda: task.records == 4)
        logged = [record for record in caplog.records if record.name == "moldau.connect"]
        assert (task.restarts, logged) == (0, []), "the broker's restart in `fork` does not disturb it"
        node.restore()
        wait_until(lambda: isinstance(task.failure, SinkHistoryLost) or len(node.rows()) > 4)
    assert node.rows() == [1, 2, 3, 4]


def test_a_lagging_sink_does_not_mix_records_from_before_and_after_a_restore(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    node.config["consumer.override.session.timeout.ms"] = "60000"
    read = SinkTask._read
    may_read = threading.Event()
    stalled = list[Any]()

    def read_when_allowed(task: SinkTask) -> Any:
        if not may_read.is_set():
            stalled.append(task._consumer)
            may_read.wait()
        return read(task)

    def has_fetched(end: int) -> bool:
        return bool(stalled[0].get_watermark_offsets(TopicPartition(*PLACE), cached=True)[1] == end)

    may_read.set()
    monkeypatch.setattr(SinkTask, "_read", read_when_allowed)
    with node.rig.worker() as worker:
        (task,) = worker.create(node.config).tasks
        node.write_numbers(1, 2)
        wait_until(lambda: task.records == 2)
        node.fork(101, 102, 103)
        may_read.clear()
        try:
            wait_until(lambda: bool(stalled))
            node.write_numbers(3, 4)
            wait_until(lambda: has_fetched(4))
            node.restore()
            wait_until(lambda: has_fetched(5))
        finally:
            may_read.set()
        wait_until(lambda: 103 in node.rows())
    assert node.rows() == [1, 2, 101, 102, 103]


def test_transactions_dropped_records_and_retention_do_not_stop_a_sink(node: Node, sqlite: Target) -> None:
    node.config |= {
        "transforms": "drop",
        "transforms.drop.type": "org.apache.kafka.connect.transforms.Filter",
        "transforms.drop.predicate": "tombstone",
        "predicates": "tombstone",
        "predicates.tombstone.type": "org.apache.kafka.connect.transforms.predicates.RecordIsTombstone",
    }
    producer = node.connection.producer({"transactional.id": "p", "compression.type": "zstd"})
    producer.init_transactions()
    for number, end in ((1, producer.commit_transaction), (2, producer.abort_transaction)):
        producer.begin_transaction()
        producer.produce("lines", b'{"n":%d}' % number, b"key", partition=0)
        producer.produce("lines", None, b"key", partition=0)
        producer.flush()
        end()
    assert node.run_sink() is None
    ((last_record,),) = sqlite.sql("SELECT last_record FROM moldau_connect_offsets WHERE topic = 'lines'")
    assert last_record.startswith("0:")
    node.write_numbers(3)
    assert node.run_sink() is None
    node.write_numbers(4)
    node.admin.delete_records({PLACE: 7})
    assert node.run_sink() is None
    assert node.rows() == [1, 3, 4]


def test_an_s3_sink_stops_too_until_its_offsets_are_set(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(s3_memory.MemoryS3Sink, "store", store := MemoryStore())
    sink = {"name": "c", "connector.class": "tests.support.apps.s3_memory:MemoryS3Sink", "topics": "lines"}
    node.config = {**s3_memory.SETTINGS, **sink}
    node.lose_written_records()
    node.write_numbers(101, 102, 103)
    node.write_numbers(104, partition=1)
    for _ in range(2):
        failure = node.run_sink()
        assert isinstance(failure, SinkHistoryLost)
        assert "lines-0 at offset 3, lines-1 at offset 0" in str(failure)
    settings = WorkerSettings(QUICK)
    changes = [(FIRST, {"kafka_offset": 2}), ({**FIRST, "kafka_partition": 1}, {"kafka_offset": 0})]
    offset_admin.alter_offsets(validate_config(node.config, settings), settings, node.connection, changes)
    assert node.run_sink() is None
    assert sorted(row["n"] for row in s3_memory.rows(s3_memory.objects(store))) == [1, 2, 3, 4, 5, 101, 102, 103, 104]


@pytest.mark.slow
def test_an_iceberg_sink_stops_too_until_its_offsets_are_set(node: Node, tmp_path: Path) -> None:
    from tests.support.apps.iceberg_lake import Lake  # `make test` does not install pyiceberg.

    with Lake(tmp_path) as lake:
        node.config = {"name": "c", "connector.class": "IcebergSink", "topics": "lines", **lake.settings}
        node.lose_written_records()
        node.write_numbers(101, 102, 103)
        node.write_numbers(104, partition=1)
        for _ in range(2):
            assert isinstance(node.run_sink(), SinkHistoryLost)
        settings = WorkerSettings(QUICK)
        changes = [(FIRST, {"kafka_offset": 2}), ({**FIRST, "kafka_partition": 1}, {"kafka_offset": 0})]
        offset_admin.alter_offsets(validate_config(node.config, settings), settings, node.connection, changes)
        assert node.run_sink() is None
        assert lake.numbers() == [1, 2, 3, 4, 5, 101, 102, 103, 104]


def test_an_s3_sink_stops_if_the_lost_records_were_filtered_out(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(s3_memory.MemoryS3Sink, "store", MemoryStore())
    sink = {"name": "c", "connector.class": "tests.support.apps.s3_memory:MemoryS3Sink", "topics": "lines"}
    drop = {"transforms": "late", "transforms.late.type": "Drop", "transforms.late.condition": "n in [3, 4, 5]"}
    node.config = {**s3_memory.SETTINGS, **sink, **drop}
    node.lose_written_records()
    node.write_numbers(101, 102, 103)
    node.write_numbers(104, partition=1)
    assert isinstance(node.run_sink(), SinkHistoryLost)


def test_the_offsets_of_a_group_that_is_as_far_are_not_trusted(node: Node, sqlite: Target) -> None:
    node.write_numbers(1, 2)
    assert node.run_sink() is None
    sqlite.sql("UPDATE moldau_connect_offsets SET last_epoch = NULL")
    node.broker.stop()
    shutil.rmtree(node.directory / "data" / "lines-0")
    node.restore("data")
    node.write_numbers(101, 102, 103)
    assert isinstance(node.run_sink(), SinkHistoryLost)
    with pytest.raises(ConfigError, match="nothing shows where the loss"):
        node.repair()
    node.repair("accept-loss")
    assert node.run_sink() is None
    assert node.rows() == [1, 2, 103]


def test_a_target_that_has_lost_its_offsets_is_reported(node: Node, sqlite: Target) -> None:
    for number in 1, 2:
        node.write_numbers(number)
        assert not node.rig.once(node.config).recent_errors
    sqlite.sql("DROP TABLE moldau_connect_offsets")
    [error] = node.rig.once(node.config).recent_errors
    assert "may lack the earlier records" in error.message
    assert "`moldau connector repair c --rebuild`" in error.message
    node.repair("rebuild")
    assert not node.rig.once(node.config).recent_errors
    assert node.rows() == [1, 2]
