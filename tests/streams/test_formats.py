"""Programs with `format=`, in the test driver."""

from __future__ import annotations

from collections import Counter
from datetime import UTC, datetime, timedelta
from typing import Any

import msgspec
import pytest

from moldau.serialization.schemas import parse
from moldau.serialization.structs.memory_registry import MemoryRegistryClient, memory_cache
from moldau.serialization.structs.registry import StructRegistry
from moldau.streams import App, TaskFailed, TestDriver, col, count, sum, tumbling
from moldau.streams.columnar.projections import class_schemas
from moldau.streams.engine.topic_formats import TopicFormats

REGISTRY_FORMATS = ["avro", "protobuf", "json-schema"]
AT = datetime(2023, 11, 14, 22, 14, tzinfo=UTC)
AT_MS = 1_700_000_040_000


class OldView(msgspec.Struct):
    at: datetime
    agent: str
    user: str


class View(msgspec.Struct):
    user: str
    at: datetime
    weight: int = 1


class IntView(msgspec.Struct):
    user: str
    at: int
    weight: int = 1


class User(msgspec.Struct):
    country: str


def counting(form: str, kind: Any, *, whole: bool = False, **options: Any) -> App:
    app = App("test")
    views = app.stream("views", value=kind, format=form, timestamp="at", **options)
    kept = views.filter((lambda view: view.user != "u0") if whole else col("user") != "u0")
    windows = kept.group_by("user").window(tumbling(timedelta(minutes=1)))
    windows.aggregate("per-minute", n=count(), weight=sum("weight")).to("counts", format=form)
    return app


@pytest.mark.slow
@pytest.mark.parametrize(
    ("form", "kind", "whole", "numba"),
    [
        *((form, View, False, True) for form in ["json", "msgpack", *REGISTRY_FORMATS]),
        ("protobuf", IntView, False, True),
        ("avro", IntView, False, True),
        ("avro", View, True, True),
        ("protobuf", View, True, True),
        ("protobuf", View, False, False),
        ("avro", IntView, False, False),
    ],
)
def test_a_windowed_count_over_two_versions_in_one_batch(
    form: str, kind: Any, whole: bool, numba: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    if not numba:
        monkeypatch.setattr(class_schemas, "load_kernels", lambda _: None)
    elif form == "avro" or (form, kind) == ("protobuf", View):
        monkeypatch.delattr("moldau.streams.columnar.value_decoders.RecordDecoder.decode")
    driver = TestDriver(counting(form, kind, whole=whole))
    numbers = Counter[tuple[str, int]]()
    weights = Counter[tuple[str, int]]()
    for second in range(100):
        user = f"u{second % 3}"
        at = AT + timedelta(seconds=second, microseconds=999_999)
        driver.put("views", View(user, at, 0) if second % 2 else OldView(at, "curl", user))
        if user != "u0":
            numbers[user, AT_MS + second // 60 * 60_000] += 1
            weights[user, AT_MS + second // 60 * 60_000] += 1 - second % 2
    driver.advance(timedelta(minutes=5))
    monkeypatch.undo()
    rows = [each.json() for each in driver.read("counts")]
    found = {(row["user"], row["window_start"]): (row["n"], row["weight"]) for row in rows}
    assert found == {key: (numbers[key], weights[key]) for key in numbers}


@pytest.mark.slow
@pytest.mark.parametrize("form", ["msgpack", *REGISTRY_FORMATS])
@pytest.mark.parametrize("by_key", [False, True])
def test_a_join_reads_its_table_in_the_format_also_after_a_restart(form: str, by_key: bool) -> None:
    app = App("test")
    users = app.table("users", value=User, format=form, partitioned_by_key=by_key)
    app.stream("views", value=View).join(users, on="user", how="left").to("joined", format=form)
    driver = TestDriver(app)
    driver.send("users", {"country": "it"}, key="ann")
    driver.save()
    driver.restart()
    driver.send("views", View("ann", AT))
    driver.send("views", View("bob", AT))
    ann, bob = driver.read("joined")
    assert (ann.decode(View), ann.decode(User), bob.json()["country"]) == (View("ann", AT), User("it"), None)


@pytest.mark.parametrize(("form", "schema_type"), [("avro", "AVRO"), ("protobuf", "PROTOBUF"), ("json-schema", "JSON")])
def test_results_may_gain_an_aggregate_and_joins_a_field_with_a_default(form: str, schema_type: str) -> None:
    client = MemoryRegistryClient()

    def schemas(user: Any, **aggregates: Any) -> list[Any]:
        app = App("test")
        views = app.stream("views", value=View)
        views.join(app.table("users", value=user), on="user").to("joined", format=form)
        views.group_by("user").aggregate("per-user", **aggregates).to("counts", format=form)
        TopicFormats(app.plan(), StructRegistry(memory_cache(client))).register()
        return [parse(schema_type, client.version(f"{topic}-value").text) for topic in ("joined", "counts")]

    before = schemas(User, n=count())
    after = schemas(msgspec.defstruct("User", [("country", str), ("age", int, 0)]), weight=sum("weight"), n=count())
    for new, old in zip(after, before, strict=True):
        assert len(new.fields) == len(old.fields) + 1
        assert new.incompatibilities(old) == []


@pytest.mark.parametrize("form", REGISTRY_FORMATS)
def test_dead_letters_keep_the_original_bytes(form: str) -> None:
    driver = TestDriver(counting(form, View, dead_letters="failed"))
    driver.put("views", View("ann", AT))
    driver.put("views", User("it"))
    for data in (b"{}", b"", b"\0\0\0\0\x63 unknown schema", b"\0\0\0\0\1\xff", None):
        driver.put("views", data)
    driver.advance(timedelta(minutes=5))
    failed = driver.read("failed")
    assert [each.value for each in failed] == [each.value for each in driver.read("views")[1:-1]]
    reasons = [dict(each.headers)["__streams.errors.message"] for each in failed]
    assert "missing required field `user`" in str(reasons[0])
    assert "does not start with a schema id" in str(reasons[1])
    assert "does not have schema 99" in str(reasons[3])
    assert driver.dropped == {"broken": 5, "null-value": 1}
    assert [each.json()["n"] for each in driver.read("counts")] == [1]


def test_the_wrong_format_is_named() -> None:
    with pytest.raises(TaskFailed, match=r'views-0, offset 0: .* set format="avro"'):
        TestDriver(counting("json", View)).send("views", b"\0\0\0\0\1\6ann")
    app = App("test")
    app.stream("words", value=str, format="avro").to("copies", format="protobuf")
    app.stream("copies", value=str, format="avro")
    with pytest.raises(TaskFailed, match='needs format="protobuf", not "avro"'):
        TestDriver(app).send("words", "hello")
    with pytest.raises(ValueError, match="format must be one of 'json', 'msgpack', 'avro'"):
        app.stream("words", value=str, format="xml")


def test_a_time_without_a_zone_and_a_result_that_does_not_fit_fail_alone() -> None:
    app = App("test")
    views = app.stream("views", value=View, timestamp="at", errors="skip")
    views.map(lambda view: view.weight**3, value=int).to("cubes", format="avro")
    driver = TestDriver(app)
    for view in (View("a", AT.replace(tzinfo=None)), View("b", AT, 1 << 30), View("c", AT, 2)):
        driver.put("views", view)
    driver.run()
    assert [(each.json(), each.timestamp) for each in driver.read("cubes")] == [(8, AT_MS)]
    assert driver.dropped == {"broken": 2}
