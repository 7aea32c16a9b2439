"""Settings, object names, rotation and limits, and the sink in a worker."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from datetime import UTC, datetime
from typing import Any

import pytest
from obstore.exceptions import GenericError
from obstore.store import MemoryStore

from moldau.client.admin.admin_client import Admin
from moldau.connect.connector import BadRecords
from moldau.connect.records import SinkRecord, TopicPartition
from moldau.connect.runtime.config import validate_config
from moldau.connect.runtime.worker_settings import WorkerSettings
from moldau.connect.s3.paths import Paths
from moldau.connect.s3.sink import S3Sink
from moldau.connect.settings import BadSettings
from moldau.connect.testing import SinkContract
from tests.support.apps.connect_rig import ConnectRig
from tests.support.apps.s3_memory import PLACE, SETTINGS, MemoryS3Sink, objects, records_of, rows, started, written
from tests.support.waiting import wait_until
from tests.support.wire.topic_admin import make_topic

PARTITIONER = "io.confluent.connect.storage.partitioner."
TIMED = {"partitioner.class": f"{PARTITIONER}TimeBasedPartitioner", "timestamp.extractor": "RecordField"}
BY_FIELD = {"partitioner.class": f"{PARTITIONER}FieldPartitioner", "partition.field.name": "app"}


@pytest.fixture
def store(monkeypatch: pytest.MonkeyPatch) -> MemoryStore:
    monkeypatch.setattr(MemoryS3Sink, "store", found := MemoryStore())
    return found


@pytest.mark.usefixtures("store")
class TestContract(SinkContract):
    connector = MemoryS3Sink
    exactly_once = True

    def settings(self) -> Mapping[str, str]:
        return {**SETTINGS, "flush.size": "7", "s3.upload.threads": "4"}

    def stored(self) -> Collection[int]:
        return [row["id"] for row in rows(objects(MemoryS3Sink.store))]


def test_a_file_for_confluents_connector_is_accepted() -> None:
    given = {
        **SETTINGS,
        "name": "lake",
        "connector.class": "io.confluent.connect.s3.S3SinkConnector",
        "topics": "a",
        "storage.class": "io.confluent.connect.s3.storage.S3Storage",
        "s3.part.size": "5242880",
        "locale": "de",
        "format.class": "io.confluent.connect.s3.format.avro.AvroFormat",
        "schema.compatibility": "NONE",
        "schema.generator.class": "io.confluent.connect.storage.hive.schema.DefaultSchemaGenerator",
        "s3.credentials.provider.class": "com.amazonaws.auth.DefaultAWSCredentialsProviderChain",
        "partitioner.class": f"{PARTITIONER}HourlyPartitioner",
        "s3.ssea.name": "",
        "rotate.interval.ms": "-1",
    }
    assert validate_config(given, WorkerSettings({})).kind is S3Sink


@pytest.mark.parametrize(
    ("name", "value", "more"),
    [
        ("schema.compatibility", "BACKWARD", {}),
        ("s3.credentials.provider.sts.role.arn", "arn", {}),
        ("partitioner.class", "com.example.Own", {}),
        ("store.url", "minio:9000", {}),
        ("aws.secret.access.key", "", {}),
        ("timezone", "Mars/Olympus", {}),
        ("topics.dir", "a/../b", {}),
        ("behavior.on.null.values", "write", {}),
        ("s3.compression.type", "gzip", {"format.class": "ParquetFormat"}),
        ("partition.field.name", "", BY_FIELD),
        ("path.format", "year=YYYY", TIMED),
        ("locale", "de-DE", {**TIMED, "path.format": "MMMM"}),
    ],
)
def test_a_setting_is_rejected_by_name(name: str, value: str, more: dict[str, str]) -> None:
    with pytest.raises(BadSettings) as bad:
        S3Sink("lake", {**SETTINGS, **more, name: value})
    assert list(bad.value.problems) == [name]


@pytest.mark.parametrize(
    ("settings", "value", "directory"),
    [
        ({"partitioner.class": "HourlyPartitioner"}, 1, "year=2023/month=11/day=14/hour=22"),
        ({"partitioner.class": "DailyPartitioner", "timezone": "Asia/Tokyo"}, 1, "year=2023/month=11/day=15"),
        (
            {**TIMED, "path.format": "YYYY/xxxx-ww/MMM'/at='HHmm", "partition.duration.ms": "600000"},
            {"timestamp": "2024-12-30T10:19:59+01:00"},
            "2024/2025-01/Dec/at=0910",
        ),
        (  # the day on which summer time begins
            {**TIMED, "path.format": "MM-dd-HH", "partition.duration.ms": "86400000", "timezone": "Europe/Prague"},
            {"timestamp": datetime(2024, 3, 31, 22, 30, tzinfo=UTC)},
            "04-01-00",
        ),
        ({**TIMED, "path.format": "yy", "timestamp.field": "a.b"}, {"a": {"b": -1}}, "69"),
        (BY_FIELD, {"app": "../é =%\n"}, "app=..%2F%C3%A9%20%3D%25%0A"),
        ({**BY_FIELD, "partition.field.name": "ok,app"}, {"ok": True}, "ok=true/app=__HIVE_DEFAULT_PARTITION__"),
    ],
)
def test_the_partitioner_chooses_the_directory(settings: dict[str, str], value: Any, directory: str) -> None:
    assert list(written(records_of([value], 42), settings)) == [f"topics/logs/{directory}/logs+0+0000000042.json"]


@pytest.mark.parametrize(
    ("pattern", "expected"),
    [("YYYY-MM-dd", "2025-12-30"), ("xxxx-MM-dd", "2025-12-30"), ("YYYY-ww", "2026-01"), ("xxxx-ww", "2026-01")],
)
def test_the_year_of_a_directory_fits_its_other_fields(pattern: str, expected: str) -> None:
    settings = {"partitioner.class": "TimeBasedPartitioner", "timestamp.extractor": "Record", "path.format": pattern}
    (key,) = written(records_of([1], timestamp=1_767_096_000_000), settings)
    assert key.split("/")[2] == expected


def test_long_field_values_stay_apart() -> None:
    found = written(records_of([{"app": "é" * 500 + end} for end in "ab"]), BY_FIELD)
    assert len({key.split("/")[2] for key in found}) == 2
    assert max(map(len, found)) < 255


def test_topics_that_are_routed_into_one_keep_their_names() -> None:
    records = [SinkRecord("all", partition=0, offset=0, key=None, value=1, original_topic=topic) for topic in "ab"]
    assert list(written(records, {})) == [f"topics/all/partition=0/{topic}+0+0000000000.json" for topic in "ab"]


def test_records_without_a_time_are_rejected_before_any_is_buffered(store: MemoryStore) -> None:
    sink = started(store, {**TIMED, "path.format": "YYYY"})
    sink.open([PLACE])
    with pytest.raises(BadRecords) as bad:
        sink.put(records_of([{"timestamp": 1}, {}, {"timestamp": "soon"}, {"timestamp": 1 << 60}, "text"]))
    assert list(bad.value.reasons) == [1, 2, 3, 4]
    sink.close([PLACE])
    assert not objects(store)


@pytest.mark.parametrize(
    ("settings", "starts"),
    [({"flush.size": "2"}, [0, 2, 4]), ({"rotate.interval.ms": "1000", "timestamp.extractor": "Record"}, [0, 3, 4])],
)
@pytest.mark.parametrize("batch", [1, 3, 5])
def test_files_do_not_depend_on_batches(
    store: MemoryStore, settings: dict[str, str], starts: list[int], batch: int
) -> None:
    records = [
        SinkRecord(topic="logs", partition=0, offset=at, key=None, value=at, timestamp=ms)
        for at, ms in enumerate([500, 0, 1499, 1500, 2500])
    ]
    sink = started(store, settings)
    sink.open([PLACE])
    for start in range(0, 5, batch):
        sink.put(records[start : start + batch])
    assert sink.flush({PLACE: 5}) == {PLACE: 4}
    sink.close([PLACE])
    assert [int(key[-15:-5]) for key in objects(store)] == starts
    assert rows(objects(store)) == list(range(5))


@pytest.mark.parametrize(
    ("settings", "wait_s"),
    [
        ({}, 60),
        ({"flush.interval.ms": "5000"}, 5),
        ({"rotate.interval.ms": "7000"}, 7),
        ({"rotate.interval.ms": "600000", "timestamp.extractor": "Record"}, 600),
        ({"rotate.schedule.interval.ms": "3600000"}, 2800),
        ({"rotate.schedule.interval.ms": "3600000", "timezone": "Asia/Kolkata"}, 1000),
    ],
)
def test_a_quiet_topic_is_flushed(store: MemoryStore, settings: dict[str, str], wait_s: int) -> None:
    sink = started(store, settings)
    sink.open([PLACE])
    sink.put(records_of([1], timestamp=0))
    sink.now_s += wait_s - 1
    assert (sink.tick(), sink.flush({PLACE: 1}), objects(store)) == (False, {}, {})
    sink.now_s += 1
    assert (sink.tick(), sink.flush({PLACE: 1}), rows(objects(store))) == (True, {PLACE: 1}, [1])


@pytest.mark.parametrize(("name", "gauge", "limit"), [("files", "open_files", 20), ("bytes", "buffered_bytes", 2000)])
def test_buffers_are_bounded(store: MemoryStore, name: str, gauge: str, limit: int) -> None:
    sink = started(store, {**BY_FIELD, f"buffer.max.{name}": str(limit)})
    places = [TopicPartition("logs", number) for number in range(10)]
    sink.open(places)
    for at in range(20):
        sink.put([SinkRecord(*place, at, None, {"app": at}) for place in places])
        sink.tick()
        assert 0 < sink.gauges[gauge] <= limit
    sink.close(places)
    assert sorted(row["app"] for row in rows(objects(store))) == sorted(list(range(20)) * 10)


CONFIG = {
    **SETTINGS,
    "name": "lake",
    "connector.class": "tests.support.apps.s3_memory:MemoryS3Sink",
    "topics": "lines",
    "value.converter": "org.apache.kafka.connect.storage.StringConverter",
}


@pytest.mark.slow
def test_once_stores_everything_also_of_a_recreated_topic(rig: ConnectRig, store: MemoryStore) -> None:
    for line in ("a", "b"):
        rig.produce(line.encode())
        assert rig.once(CONFIG).failure is None
    assert rows(objects(store)) == ["a", "b"]
    assert Admin(rig.connection).committed("connect-lake") == {("lines", 0): 2}
    Admin(rig.connection).delete_topic("lines")
    make_topic(rig.connection.bootstrap, "lines", 1)
    for line in ("c", "d", "e"):
        rig.produce(line.encode())
    assert rig.once(CONFIG).failure is None
    assert sorted(rows(objects(store))) == list("abcde")


@pytest.mark.slow
def test_an_outage_needs_no_restart_and_a_stop_flushes(
    rig: ConnectRig, store: MemoryStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail() -> None:
        raise GenericError("connection refused")

    with rig.worker() as worker:
        (task,) = worker.create({**CONFIG, "flush.size": "2"}).tasks
        wait_until(lambda: bool(objects(store, "_moldau")))
        with monkeypatch.context() as outage:
            outage.setattr(MemoryS3Sink, "hook", staticmethod(fail))
            for line in (b"a", b"b", b"c"):
                rig.produce(line)
            wait_until(lambda: "connection refused" in task.trace)
            assert not Admin(rig.connection).committed("connect-lake")
        wait_until(lambda: task.counts["objects"] == 1 and task.gauges["open_files"] == 1)
    assert (rows(objects(store)), task.restarts) == (["a", "b", "c"], 0)
    assert Admin(rig.connection).committed("connect-lake") == {("lines", 0): 3}


@pytest.mark.parametrize(("time", "warns"), [(1_767_607_872, True), (1_767_607_872_000, False)])
def test_a_time_field_in_seconds_causes_a_warning(time: int, warns: bool, caplog: pytest.LogCaptureFixture) -> None:
    hourly = {"partitioner.class": f"{PARTITIONER}HourlyPartitioner"}
    assert Paths(MemoryS3Sink("s", SETTINGS | TIMED | hourly)).times(records_of([{"timestamp": time}]), 0) == [time]
    assert ("multiply seconds by 1000" in caplog.text) is warns
