"""Where a new program starts, and how it waits for its inputs."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.client.model import EARLIEST, LATEST
from moldau.core.base.errors import ConfigError
from moldau.streams import App
from moldau.streams.errors import MissingSourceTopic
from moldau.streams.runtime.offset_metadata import OffsetMetadataCodec, start_offset
from moldau.streams.runtime.start_offsets import FirstStart
from moldau.streams.runtime.start_position import start_timestamp
from moldau.streams.runtime.worker import StreamWorker
from moldau.worker.shutdown import ShutdownFlag
from tests.streams.brokers import small_broker
from tests.support.clients.producing import ProducerRecord, produce
from tests.support.wire.topic_admin import make_topic

NOW_MS = 1_000_000_000


@dataclass
class Cluster:
    connection: Connection
    admin: Admin

    def create(self, topic: str, *timestamps: int) -> None:
        make_topic(self.connection.bootstrap, topic, 1)
        self.write_at(topic, *timestamps)

    def write_at(self, topic: str, *timestamps: int, partition: int = 0) -> None:
        """Write one record for each timestamp, which is also its key."""
        records = [ProducerRecord("{}", key=str(at), partition=partition, timestamp=at) for at in timestamps]
        produce(self.connection, topic, records)

    def run_once(self, app: App) -> dict[str, int]:
        worker = StreamWorker(app.plan(), self.connection, ShutdownFlag(), once=True)
        worker.run()
        assert worker.session is not None
        return worker.session.written


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    with small_broker(tmp_path / "broker") as broker:
        connection = Connection.build(f"127.0.0.1:{broker.port}", "", overrides={"auto.offset.reset": "latest"})
        yield Cluster(connection, Admin(connection))


def stored_start_offsets(admin: Admin, app: str) -> dict[tuple[str, int], int]:
    stored = admin.committed_with_metadata(app)
    return {place: start for place, (_, metadata) in stored.items() if (start := start_offset(metadata))}


def copying(*topics: str) -> App:
    app = App("test")
    for topic in topics:
        app.stream(topic).to("out")
    return app


@pytest.mark.parametrize(
    ("text", "timestamp"),
    [
        ("earliest", EARLIEST),
        ("LATEST", LATEST),
        ("by_duration:P1DT2H3M4.5S", NOW_MS - 93_784_500),
        ("by_duration:P99999D", 0),
        ("by_time:1970-01-01T01:00:01+01:00", 1000),
        ("by_time:1234", 1234),
    ],
)
def test_a_position_is_a_timestamp_for_list_offsets(text: str, timestamp: int) -> None:
    assert start_timestamp(text, NOW_MS) == timestamp


@pytest.mark.parametrize(
    "text", ["", "newest", "by_duration:P", "by_duration:P1DT", "by_duration:P1M", "by_time:x", "by_time:9000-01-01"]
)
def test_an_invalid_position_is_rejected(text: str) -> None:
    with pytest.raises(ConfigError, match=r"auto\.offset\.reset"):
        StreamWorker(copying("in").plan(), Connection("", {"auto.offset.reset": text}), ShutdownFlag())


def test_stored_sample() -> None:
    codec = OffsetMetadataCodec(copying("in").plan(), {}, {"in": 2})
    assert codec.metadata("in", "5", 70) == "5;,#=2,@=70"
    assert codec.times("in", "5;,#=2,@=70") == "5"
    assert [start_offset(metadata) for metadata in ("5;,#=2,@=70", "5;,#=2", "")] == [70, 0, 0]


def test_a_time_is_resolved_at_the_first_start_only(cluster: Cluster) -> None:
    cluster.create("in", 10, 20, 30)
    cluster.create("older", 1, 2)
    for position in ("by_time:15", "latest"):
        FirstStart(copying("in", "older").plan(), cluster.connection, position).commit(cluster.admin)
        assert stored_start_offsets(cluster.admin, "test") == {("in", 0): 1, ("older", 0): 2}


@pytest.mark.slow
def test_latest_skips_nothing_of_tables_restarts_and_new_partitions(cluster: Cluster) -> None:
    app = copying("in", "both")
    app.table("both").to("rows")
    for topic in ("in", "both", "out", "rows"):
        cluster.create(topic, 1, 2)
    FirstStart(app.plan(), cluster.connection, "latest").commit(cluster.admin)  # and then the process is killed
    cluster.admin.add_partitions("in", 2, validate_only=False)
    cluster.write_at("in", 3)
    cluster.write_at("in", 4, partition=1)
    cluster.write_at("both", 5)
    written = cluster.run_once(app)
    assert (written["out"], written["rows"]) == (3, 3)
    assert stored_start_offsets(cluster.admin, "test") == {("in", 0): 2, ("both", 0): 2}


@pytest.mark.slow
def test_it_waits_for_a_missing_input_and_reads_all_of_it(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    cluster.create("out")
    with pytest.raises(MissingSourceTopic):
        cluster.run_once(copying("in"))
    stopping = ShutdownFlag()
    app = App("test")
    app.stream("in").peek(lambda _: stopping.request()).to("out")
    worker = StreamWorker(app.plan(), cluster.connection, stopping)

    def create_input(_timeout_s: float) -> None:
        assert worker.problem is not None
        assert "waiting for an input: topic in does not exist; let a connector" in worker.problem.message
        monkeypatch.delattr(stopping, "wait")
        cluster.create("in", 1)

    monkeypatch.setattr(stopping, "wait", create_input)
    worker.run()
    assert worker.session is not None
    assert (worker.session.written, worker.problem) == ({"out": 1}, None)
