"""AddFields, DropFields and RenameFields, and transforms for logs in running tasks."""

from __future__ import annotations

import json
import math
from pathlib import Path
from random import Random
from typing import Any

import msgspec
import pytest
from msgspec.json import encode

from moldau.connect import Schema
from moldau.connect.converters.inference import infer_schema
from moldau.connect.converters.json_converter import JsonConverter
from moldau.connect.encoded_records import JsonValues, encoded_same_key
from moldau.connect.records import SameKeyRecords
from moldau.connect.runtime.config import validate_config
from moldau.connect.runtime.source.source_conversion import SourceConversion
from moldau.connect.runtime.tasks import WorkerTask
from moldau.connect.runtime.worker_settings import WorkerSettings
from moldau.connect.transforms import Record
from moldau.connect.transforms.chain import Chain
from moldau.connect.transforms.registry import build_steps
from moldau.core.base.backoff import Backoff
from tests.support.apps.connect_rig import ConnectRig
from tests.support.apps.log_transforms import as_batch, chain_of, one_by_one, settings_of
from tests.support.apps.transform_functions import Remembering
from tests.support.scale import amount

VALUE = {"n": 503, "k": {"pod": "p", "labels": {"a": "1", "b": "2"}}, "x.y": 1, "l": [{"s": 1, "t": 2}]}


@pytest.mark.parametrize(
    ("kind", "own", "changed", "gone"),
    [
        (
            "AddFields",
            {"fields.env": "007", "expressions.c": "n // 100", "expressions.no": "z"},
            {"env": "007", "c": 5},
            "",
        ),
        (
            "AddFields",
            {"fields.n": "1", "fields.k.labels.c": "3", "overwrite": "false"},
            {"k": {"pod": "p", "labels": {"a": "1", "b": "2", "c": "3"}}},
            "",
        ),
        ("DropFields", {"fields": "k.labels,x.*,l.s"}, {"k": {"pod": "p"}, "l": [{"t": 2}]}, "x.y"),
        ("DropFields", {"fields": "*", "except": "n,k.labels.a"}, {"k": {"labels": {"a": "1"}}}, "x.y l"),
        ("RenameFields", {"renames": "k.labels:labels,z:n"}, {"k": {"pod": "p"}, "labels": {"a": "1", "b": "2"}}, ""),
    ],
)
def test_field_transforms_change_values_and_schemas_alike(
    kind: str, own: dict[str, str], changed: dict[str, Any], gone: str
) -> None:
    before = json.dumps(VALUE)
    expected = {name: each for name, each in (VALUE | changed).items() if name not in gone.split()}
    chain = chain_of(kind, own)
    assert as_batch(chain, [VALUE, msgspec.Raw(before.encode()), None]) == [expected, expected, None]
    schema = infer_schema(VALUE)
    first, second = chain.apply([Record("t", VALUE, value_schema=schema) for _ in "12"]).records
    assert (first.value, first.value_schema) == (expected, infer_schema(expected))
    assert first.value_schema is second.value_schema
    assert json.dumps(VALUE) == before


def test_a_renamed_field_keeps_its_type_and_replaces_nothing() -> None:
    chain = chain_of("RenameFields", {"renames": "a:b"})
    small = Schema("int8")
    result = chain.apply(
        [Record("t", {"a": 1}, value_schema=Schema("struct", fields={"a": small})), Record("t", {"a": 1, "b": 2})]
    )
    assert [each.value_schema for each in result.records] == [Schema("struct", fields={"b": small})]
    assert "overwrite=true" in result.rejected[1].why


def test_a_text_becomes_the_message() -> None:
    assert one_by_one(chain_of("AddFields", {"fields.a": "b"}), ["text"]) == [{"message": "text", "a": "b"}]


def test_field_transforms_run_in_sources_and_sinks(rig: ConnectRig, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("OWNER", "ann@example.com")
    rig.grow(2)
    rig.once(rig.source() | settings_of("AddFields", {"fields.owner": "${env:OWNER}"}))
    assert json.loads(rig.values()[0]) == {"message": "0", "owner": "ann@example.com"}
    sink = rig.sink() | {"connector.class": f"{Remembering.__module__}:Remembering"}
    try:
        task = rig.once(sink | settings_of("Redact", {"patterns": "email,card"}))
        assert [each.value["owner"] for each in Remembering.records] == ["[REDACTED]"] * 2
    finally:
        Remembering.records.clear()
    assert task.counts["transforms.t.email"] == 2


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "own"),
    [("ReplaceField$Value", {"exclude": "c", "renames": "a:x,b:d"}), ("MaskField$Value", {"fields": "a"})],
)
def test_the_shortcuts_of_kafkas_transforms_and_the_converter_change_nothing(kind: str, own: dict[str, str]) -> None:
    random = Random(4)
    converter = JsonConverter({"schemas.enable": "false"})
    for _ in range(100):
        choices = random.choice([["s"], ["s", 1, None], ["s", math.nan]])
        values = [{name: random.choice(choices) for name in random.sample("abcd", 3)} for _ in range(3)]
        plain = [converter.encode(each, None) for each in one_by_one(chain_of(kind, own), values)]
        assert converter.encode_all(as_batch(chain_of(kind, own), values)) == plain


@pytest.mark.parametrize("own", [{}, {"regex.address": r"\w+@example\.com"}])
def test_parsed_lines_of_a_file_are_redacted(rig: ConnectRig, tmp_path: Path, own: dict[str, str]) -> None:
    line = '10.0.0.1 - - [10/Oct/2024:13:55:36 +0000] "GET /?to=ann@example.com HTTP/1.1" 200 5 "-" "curl"\n'
    (tmp_path / "access.log").write_text(line * 10)
    source = {"name": "access", "connector.class": "FileStreamSource", "file": str(tmp_path / "access.log")}
    rig.once(source | {"topic": "lines", "parser": "nginx"} | settings_of("Redact", own))
    assert [json.loads(each)["path"] for each in rig.values()] == ["/?to=[REDACTED]"] * 10
    assert not any(b"ann@" in each for each in rig.values())


def test_json_that_a_source_wrote_is_redacted() -> None:
    source = {"name": "s", "connector.class": "SyslogSource", "listeners": "tcp://127.0.0.1:5514", "topic": "t"}
    config = validate_config(source | settings_of("Redact", {}), WorkerSettings({}))
    conversion = SourceConversion(config, WorkerTask("s-0", print, Backoff(1, 1)))
    values = [b'{"m":"ann@example.com"}', b'{"m":"clean"}']
    for malformed in ([], [b'{"m":"\xff ann@example.com"}']):
        records, _ = conversion.convert(encoded_same_key(conversion.direct_converters, "t", "k", values + malformed))
        assert [(each.key, each.value) for each in records[:2]] == [(b"k", b'{"m":"[REDACTED]"}'), (b"k", values[1])]
        assert not any(b"ann@" in each.value for each in records)


def test_steps_on_the_columns_of_json_equal_those_on_records() -> None:
    random = Random(5)
    on_columns = 0
    rounds = amount("column_rounds", test=60, prove=9000)
    steps = {
        "mask": {"type": "MaskField$Value", "fields": "a"},
        "trim": {"type": "ReplaceField$Value", "exclude": "c", "renames": "b:a,d:x"},
        "add": {"type": "InsertField$Value", "static.field": "b", "static.value": "é", "topic.field": "t"},
        "redact": {"type": "Redact"},
    }
    for _ in range(rounds):
        chosen = random.sample(list(steps), 3)
        settings = {f"transforms.{step}.{name}": text for step in chosen for name, text in steps[step].items()}
        chain = Chain(build_steps({"transforms": ",".join(chosen), **settings}))
        choices = random.choice([["s", 'a@b.cz "'], ["s", 1.5, None, {"n": [1]}]])
        names = random.sample(["a", "b", "c", "d", "e", 'q"'], 3)
        values = [{name: random.choice(choices) for name in names[: random.choice([2, *[3] * 9])]} for _ in range(3)]
        records, rest = chain.apply_same_key(SameKeyRecords("logs", None, JsonValues(list(map(encode, values)))))
        assert rest is None
        assert list(map(encode, records.values)) == list(map(encode, one_by_one(chain, values)))
        on_columns += isinstance(records.values, JsonValues)
    assert on_columns > rounds // 8
