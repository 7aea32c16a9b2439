"""Moldau's own readers with a slow store, a missing object and an outage: a whole result, or an error."""

import json
import re
from contextlib import contextmanager
from dataclasses import dataclass

import pytest

from moldau.cli.common.errors import Exit
from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.client.consumer.bulk_reader import BulkReader
from moldau.client.consumer.record_counts import RecordCount, RecordCounter
from moldau.client.net.broker_pool import BrokerPool
from moldau.core.base.errors import KafkaError
from moldau.streams import App, col, count
from moldau.streams.editing.decision import OnEdit
from moldau.streams.runtime.edits.edit_guard import EditPolicy
from moldau.streams.runtime.worker import StreamWorker
from moldau.worker.shutdown import ShutdownFlag
from tests.support.brokers.threaded_broker import ThreadedBroker
from tests.support.cli.commands import Commands
from tests.support.waiting import wait_until
from tests.support.wire.topic_admin import make_topic
from tests.support.workloads.tiered_topic import FIRST_MS, PATIENCE_S, TIERED, TieredTopic, objects, tiered_settings

pytestmark = pytest.mark.slow

COUNT = 50
KEY = ("logs", 0)
FETCH_RATE = "remote.log.manager.fetch.max.bytes.per.second"
SUM = 'sql "SELECT count(*), sum(number) FROM logs" --output csv'
TIME_SEARCHES = (f"consume logs --offset @{FIRST_MS} -n 1", f"topic trim logs --before @{FIRST_MS} --dry-run")


@dataclass
class Line:
    number: int
    kind: str


class Archive:
    """A broker whose topic `logs` has only remote records, none of them in its cache."""

    def __init__(self, broker, folder, capsys):
        self.broker = broker
        self._folder = folder
        self.moldau = Commands(broker.bootstrap, capsys)
        self.connection = Connection.build(broker.bootstrap, "")
        make_topic(broker.bootstrap, "logs", configs=TIERED)
        make_topic(broker.bootstrap, "out")
        topic = TieredTopic(broker.bootstrap)
        producer = topic.producer()
        for number in range(COUNT):
            producer.produce("logs", json.dumps({"number": number, "kind": "a" * 100}), timestamp=FIRST_MS + number)
        assert producer.flush(PATIENCE_S) == 0
        topic.wait_remote(COUNT)

    def slow_down(self):
        """An object takes longer than any fetch waits."""
        self.broker.configs[FETCH_RATE] = "2000"
        self.broker.restart()

    def lose_an_object(self, index=2):
        sorted(path for path in objects(self._folder) if path.suffix == ".log")[index].unlink()

    @contextmanager
    def outage(self):
        away = self._folder.rename(self._folder.with_name("away"))
        self._folder.write_text("not a folder")
        yield
        self._folder.unlink()
        away.rename(self._folder)

    def run_counter(self, lowest, mode=OnEdit.STOP):
        """The last count that a stream program writes."""
        app = App("counter")
        lines = app.stream("logs", value=Line).filter(col("number") >= lowest)
        lines.group_by("kind").aggregate("counts", lines=count()).to("out")
        StreamWorker(app.plan(), self.connection, ShutdownFlag(), once=True, edits=EditPolicy(mode)).run()
        with BulkReader(self.connection) as reader:
            return [json.loads(record.value)["lines"] for _, record in reader.whole_topic("out", PATIENCE_S)][-1]


@pytest.fixture
def archive(tmp_path, capsys):
    folder = tmp_path / "archive"
    with ThreadedBroker(tmp_path / "node", tiered_settings(folder)) as broker:
        yield Archive(broker, folder, capsys)


def test_commands_wait_for_a_slow_store(archive):
    archive.slow_down()
    archive.moldau("consume logs --offset start --exit")
    assert [json.loads(line)["number"] for line in archive.moldau.out.splitlines()] == list(range(COUNT))
    archive.slow_down()
    archive.moldau(SUM)
    assert archive.moldau.out.splitlines()[-1] == f"{COUNT},{sum(range(COUNT))}"


def test_a_stream_program_and_its_rebuild_wait_for_a_slow_store(archive):
    archive.slow_down()
    assert archive.run_counter(0) == COUNT
    archive.slow_down()
    assert archive.run_counter(10, OnEdit.REBUILD) == COUNT - 10


def test_a_missing_object_stops_its_readers(archive, monkeypatch):
    monkeypatch.setattr("moldau.streams.runtime.worker._ONCE_TRIES", 3)  # all tries would take twelve seconds
    archive.lose_an_object()
    assert "damaged or missing" in archive.moldau(SUM, Exit.ERROR)
    for command in ("consume logs --offset start --exit", f"topic trim logs --before -{COUNT - 1} --dry-run"):
        assert re.search(r"logs-0, offset \d+: .* damaged or missing", archive.moldau(command, Exit.ERROR))
    with pytest.raises(Exception, match="damaged or missing"):
        archive.run_counter(0)


def test_a_search_by_time_names_a_missing_object(archive):
    archive.lose_an_object(0)
    for command in TIME_SEARCHES:
        assert re.search("logs.* damaged or missing", archive.moldau(command, Exit.ERROR))


def test_hints_during_an_outage_do_not_blame_the_broker(archive):
    with archive.outage():
        archive.broker.restart()
        for command in (SUM, *TIME_SEARCHES):
            printed = archive.moldau(f"{command} --timeout 2", Exit.TIMEOUT)
            assert "remote storage" in printed.partition("hint:")[0]
            assert "`moldau cluster health`" in printed


def test_commands_fail_during_an_outage(archive):
    with archive.outage():
        assert "remote storage" in archive.moldau(f"{SUM} --timeout 1", Exit.TIMEOUT)
        archive.moldau("consume logs --offset start --exit --timeout 2", Exit.TIMEOUT)
        with BulkReader(archive.connection) as reader, pytest.raises(KafkaError, match="remote storage"):
            reader.offsets([KEY], FIRST_MS + 20)


def test_a_reader_reports_an_outage_and_continues_after_it(archive, caplog):
    with BulkReader(archive.connection.with_timeout_at_most(1)) as reader:
        with archive.outage():
            reader.seek({KEY: 0})

            def has_warned():
                assert (reader.read(0.2), reader.drained(), reader.empty_at_ms) == ([], set(), {})
                return "has not sent offset 0" in caplog.text

            wait_until(has_warned, "the reader warns")
            assert reader.stall.startswith("logs-0: its leader has not sent")
        assert [record.offset for _, record in reader.whole_topic("logs", PATIENCE_S)] == list(range(COUNT))
        assert (reader.problem, reader.stall) == ("", "")


def test_a_count_is_an_upper_bound_during_an_outage(archive):
    counter = RecordCounter()
    topics = Admin(archive.connection).topics(["logs"])
    with BrokerPool(archive.connection) as brokers:

        def counted():
            return counter.scan(brokers, topics, [(KEY, 0)], {KEY: COUNT})[KEY, 0].count(COUNT)

        with archive.outage():
            assert counted() == RecordCount(COUNT, is_exact=False)
        wait_until(lambda: counted() == RecordCount(COUNT), "the count is exact")


def test_an_empty_mount_point_is_an_outage_and_not_damage(archive, tmp_path):
    (tmp_path / "archive").rename(tmp_path / "unmounted")
    assert "remote storage" in archive.moldau(f"{SUM} --timeout 1", Exit.TIMEOUT)
