"""Chains without a broker: their settings, users' functions, and where we differ from Java on purpose."""

from __future__ import annotations

from datetime import date
from random import Random
from typing import Any

import msgspec
import pytest

from moldau.connect import BadSettings, Schema
from moldau.connect.records import SameKeyRecords
from moldau.connect.runtime.api.component_plugins import components, find_component
from moldau.connect.transforms import Record
from moldau.connect.transforms.chain import Chain
from moldau.connect.transforms.java.date_format import DAY_MS, DateFormat
from moldau.connect.transforms.registry import build_steps, chain_settings
from tests.support.apps.log_transforms import chain_of_steps as chain_of
from tests.support.apps.log_transforms import settings_of_steps as settings_of

MINE = "python:tests.support.apps.transform_functions:"


@pytest.mark.parametrize(
    ("kind", "own", "name", "why"),
    [
        ("Cast", {}, "type", "did you mean Cast$Key"),
        ("Cast$Value", {}, "spec", "missing required setting"),
        ("Cast$Value", {"spec": "a:long"}, "spec", "a:long is not FIELD:TYPE"),
        ("Flatten$Key", {"delimeter": "_"}, "delimeter", "did you mean delimiter?"),
        ("RegexRouter", {"regex": "(.*)", "replacement": "$2"}, "replacement", "has no group $2"),
        ("RegexRouter", {"regex": r"\X", "replacement": "x"}, "regex", "not supported"),
        ("TimestampRouter", {"timestamp.format": "%Y-%m-%dT"}, "timestamp.format", "single quotes"),
        ("Filter", {"predicate": "p"}, "predicate", "not listed in `predicates`"),
        ("Filter", {"negate": "true"}, "negate", "no predicate"),
        ("python:nowhere:f", {}, "type", "module nowhere was not found"),
        (f"{MINE}missing", {}, "type", "has no function missing"),
        (f"{MINE}never_awaited", {}, "type", "async def"),
        (f"{MINE}Remembering", {}, "type", "is not a moldau.connect.transforms.Transform"),
        (f"{MINE}words", {"size": "1"}, "size", "a function has no settings"),
        (f"{MINE}Numbered", {"first": "-1"}, "first", "at least 0"),
    ],
)
def test_a_problem_names_its_full_setting(kind: str, own: dict[str, str], name: str, why: str) -> None:
    with pytest.raises(BadSettings) as bad:
        chain_of((kind, own))
    assert why in bad.value.problems[f"transforms.t0.{name}"]


def test_a_transform_that_is_not_listed_is_an_error() -> None:
    with pytest.raises(BadSettings, match="mask is not listed in `transforms`"):
        build_steps({"transforms.mask.type": "MaskField$Value"})


def test_plugins_are_listed_with_their_settings() -> None:
    assert {each.type for each in components()} == {"transformation", "predicate", "converter", "header_converter"}
    cast = find_component("Cast$Key")
    assert cast is not None
    assert cast.settings["spec"].required
    assert "transforms.t0.regex" in chain_settings(settings_of(("RegexRouter", {})))


def test_each_input_is_out_dropped_or_rejected() -> None:
    chain = chain_of((f"{MINE}by_remainder", {}), (f"{MINE}Numbered", {"first": "5"}))
    records, origins, rejected = chain.apply([Record("t", str(number)) for number in range(6)])
    assert [each.value for each in records] == ["5:1", "6:2", "7:2b", "8:5"]
    assert origins == [1, 2, 2, 5]
    assert "transform t0 failed: " in rejected[3].why
    assert "transform_functions.py, line " in rejected[3].why
    counts = {"in": 6, "out": 3, "dropped": 2, "rejected": 1, "added": 1}
    assert chain.counts == {"transforms.t1.numbered": 4} | {f"transform_records_{k}": n for k, n in counts.items()}


def test_the_records_of_one_input_are_rejected_together() -> None:
    chain = chain_of((f"{MINE}words", {}), (f"{MINE}no_bad_word", {}))
    records, _, rejected = chain.apply([Record("t", text) for text in ("a b", "c bad d bad", "e")])
    assert ([each.value for each in records], list(rejected)) == (["a", "b", "e"], [1])


@pytest.mark.parametrize(("negate", "kept"), [("false", "a"), ("true", "bb")])
def test_a_function_is_a_predicate(negate: str, kept: str) -> None:
    settings = settings_of(("Filter", {"predicate": "p", "negate": negate}))
    chain = Chain(build_steps(settings | {"predicates": "p", "predicates.p.type": f"{MINE}is_long"}))
    assert [each.value for each in chain.apply([Record("t", "a"), Record("t", "bb")]).records] == [kept]


def test_a_function_changes_its_own_copy_and_the_schema_follows() -> None:
    tags = Schema("array", items=Schema("string"))
    schema = Schema("struct", name="Row", fields={"n": Schema("int8"), "secret": Schema("string"), "tags": tags})
    shared = {"n": 1, "secret": "x", "tags": []}
    one, two = chain_of((f"{MINE}in_place", {})).apply([Record("t", shared, value_schema=schema) for _ in "12"]).records
    assert shared == {"n": 1, "secret": "x", "tags": []}
    assert (two.value, two.headers) == ({"n": 1001, "tags": ["seen"], "new": 1.5}, [("by", b"me")])
    fields = {"n": Schema("int64", optional=True), "tags": tags, "new": Schema("double", optional=True)}
    assert one.value_schema == Schema("struct", name="Row", fields=fields)
    assert one.value_schema is two.value_schema


@pytest.mark.parametrize(
    ("told", "why"),
    [
        ("text", "returned a str; assign to record.value"),
        ([1], "returned a int"),
        ({"topic": "no spaces"}, "not a valid topic name"),
        ({"timestamp": 1.5}, "timestamp must be None or an int"),
        ({"headers": [("n", 1)]}, "each header must be a pair"),
        ({"value_schema": "string"}, "must be a Schema"),
    ],
)
def test_an_invalid_function_result_rejects_the_record(told: Any, why: str) -> None:
    assert why in chain_of((f"{MINE}as_told", {})).apply([Record("t", 1, told)]).rejected[0].why


@pytest.mark.slow
def test_the_shortcut_for_same_keys_equals_record_by_record() -> None:
    steps = [
        ("Cast$Value", {"spec": "a:int8"}),
        ("InsertField$Value", {"topic.field": "topic", "timestamp.field": "at"}),
        ("InsertField$Key", {"static.field": "s", "static.value": "1"}),
        ("HoistField$Key", {"field": "k"}),
        ("MaskField$Value", {"fields": "b"}),
        ("ReplaceField$Value", {"renames": "b:c"}),
        ("Flatten$Value", {}),
        ("RegexRouter", {"regex": "(.*)", "replacement": "x$1"}),
        ("InsertHeader", {"header": "h", "value.literal": "v"}),
    ]
    choices = [{"a": 300, "b": {"c": 1}}] * 9 + [{"a": "x"}, None, "text", msgspec.Raw(b'{"a":1,"b":"c"}')]
    random = Random(1)
    shortcuts = 0
    for _ in range(200):
        chosen = random.sample(steps, 3)
        values = random.choices(choices, k=3)
        whole = chain_of(*chosen)
        each = chain_of(*chosen)
        same, rest = whole.apply_same_key(SameKeyRecords("t", "key", values))
        records = [Record(same.topic, value, same.key) for value in same.values] if rest is None else rest.records
        assert records == each.apply([Record("t", value, "key") for value in values]).records
        assert whole.counts == each.counts
        shortcuts += rest is None
    assert shortcuts > 20


def test_json_that_a_source_passes_keeps_its_digits() -> None:
    raw = msgspec.Raw(b'{"a":1,"price":0.12345678901234567890}')
    (record,) = chain_of(("ReplaceField$Value", {"blacklist": "a"})).apply([Record("t", raw)]).records
    assert msgspec.json.encode(record.value) == b'{"price":0.12345678901234567890}'


def test_a_derived_schema_is_one_object() -> None:
    schema = Schema("struct", fields={"a": Schema("int32"), "b": Schema("int32")})
    chain = chain_of(("Cast$Value", {"spec": "a:string"}), ("ReplaceField$Value", {"whitelist": "a"}))
    one, two = chain.apply([Record("t", {"a": n, "b": n}, value_schema=schema) for n in (1, 2)]).records
    assert (two.value, two.value_schema) == ({"a": "2"}, Schema("struct", fields={"a": Schema("string")}))
    assert one.value_schema is two.value_schema


def test_a_source_without_schemas_can_name_its_schema() -> None:
    chain = chain_of(("HoistField$Value", {"field": "line"}), ("SetSchemaMetadata$Value", {"schema.name": "Line"}))
    (record,) = chain.apply([Record("t", "text")]).records
    assert record.value_schema == Schema("struct", True, "Line", {"line": Schema("string", optional=True)})


@pytest.mark.parametrize(
    ("own", "values"),
    [
        ({}, [{"id": 1}, None]),
        ({"drop.tombstones": "true"}, [{"id": 1}]),
        ({"drop.tombstones": "false", "delete.handling.mode": "none"}, [{"id": 1}, None, None]),
        (
            {"delete.handling.mode": "rewrite", "add.fields": "op,table"},
            [{"id": 1, "__deleted": gone, "__op": op, "__table": "t"} for gone, op in (("false", "c"), ("true", "d"))],
        ),
    ],
)
def test_schemaless_change_events_are_unwrapped_with_the_former_settings(
    own: dict[str, str], values: list[Any]
) -> None:
    created = {"op": "c", "source": {"table": "t"}, "before": None, "after": {"id": 1}}
    events = [created, {**created, "op": "d", "before": {"id": 1}, "after": None}, None]
    result = chain_of(("ExtractNewRecordState", own)).apply([Record("t", each) for each in events])
    assert [each.value for each in result.records] == values


def test_a_schemaless_outbox_row_is_routed() -> None:
    row = {"id": 7, "aggregatetype": "order", "aggregateid": "o1", "payload": '{"total": 3}'}
    event = {"op": "c", "source": {}, "before": None, "after": row, "ts_ms": 5}
    result = chain_of(("EventRouter", {"table.expand.json.payload": "true"})).apply([Record("outbox", event)])
    assert result.records == [Record("outbox.event.order", {"total": 3}, "o1", 5, [("id", b"7")])]


def test_dates_agree_with_python_and_parse_back() -> None:
    pattern = DateFormat("yyyy-MM-dd HH:mm:ss.SSS")
    random = Random(1)
    for _ in range(500):
        millis = random.randrange(-(10**13), 10**14)
        text = pattern.format(millis)
        assert text[:10] == date.fromordinal(date(1970, 1, 1).toordinal() + millis // DAY_MS).isoformat()
        assert pattern.parse(text) == millis
