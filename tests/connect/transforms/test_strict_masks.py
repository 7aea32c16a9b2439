"""With strict masks, a transform hides the field that it names or rejects the record. Otherwise it warns."""

from __future__ import annotations

from copy import deepcopy
from typing import Any

import msgspec
import pytest

from moldau.connect.encoded_records import JsonValues
from moldau.connect.records import SameKeyRecords, Schema
from moldau.connect.transforms import Record
from moldau.connect.transforms.chain import Chain
from moldau.serialization.changes.snapshot_marks import RENAMES_HEADER
from tests.support.apps.log_transforms import chain_of_steps, one_by_one

SECRET = "private@example.org"
TEXT = Schema("string")
HIDING = {"MaskField$Value": "fields", "ReplaceField$Value": "exclude", "DropFields": "fields", "Redact": "fields"}
KAFKAS = ["MaskField$Value", "ReplaceField$Value"]
UPDATE = {"op": "u", "source": {"connector": "postgresql"}, "before": {"email": SECRET}, "after": {"email": SECRET}}


def hiding(kind: str, names: str, *, strict: bool = True) -> Chain:
    return chain_of_steps((kind, {HIDING[kind]: names}), strict_masks=strict)


def rejection(chain: Chain, record: Record) -> str:
    result = chain.apply([record])
    assert result.records == []
    return result.rejected[0].why


def raw(value: Any) -> msgspec.Raw:
    return msgspec.Raw(msgspec.json.encode(value))


@pytest.mark.parametrize(("kind", "left"), [("MaskField$Value", {"c": ""}), ("ReplaceField$Value", {})])
@pytest.mark.parametrize(
    "around",
    [
        lambda inner: {"a": {"b": inner}},
        lambda inner: {"a.b": inner, "a": {"b": inner, "c": "stays"}},
        lambda inner: {"a": [{"b": [inner, None, 7]}, {}]},
        lambda inner: {"a": raw({"b": inner}), "c": "stays"},
        lambda inner: {"a": {"b": inner}, "a.b": msgspec.Raw(b"1.10")},
    ],
)
def test_a_dotted_name_finds_a_field_however_it_is_nested(kind: str, left: dict[str, str], around: Any) -> None:
    given = around({"d": 1, "c": SECRET})
    assert one_by_one(hiding(kind, "a.b.c"), [given]) == [around({"d": 1} | left)]
    assert given == around({"d": 1, "c": SECRET}), "other records may share the input"


@pytest.mark.parametrize("kind", KAFKAS)
@pytest.mark.parametrize("line", [{}, {"timestamp": 1, "severity": "info", "message": f"mail to {SECRET}"}])
@pytest.mark.parametrize("is_encoded", [False, True])
def test_a_batch_has_the_results_of_single_records(kind: str, line: dict[str, Any], is_encoded: bool) -> None:
    for values in (
        [line | {"user": {"email": SECRET, "level": 1}}] * 2,
        [line | {"user.email": SECRET}, line | {"user": [{"email": SECRET}]}],
        [{"other": "x"}] * 2,
    ):
        expected = one_by_one(hiding(kind, "user.email"), deepcopy(values))
        batch = JsonValues(list(map(msgspec.json.encode, values))) if is_encoded else values
        records, rest = hiding(kind, "user.email").apply_same_key(SameKeyRecords("t", None, batch))
        results = list(records.values) if rest is None else [record.value for record in rest.records]
        assert msgspec.json.decode(msgspec.json.encode(results)) == expected
        assert SECRET not in str(expected)
    assert expected == values, "a missing nested field is not added"


def test_nested_fields_follow_their_schema() -> None:
    def schema(**fields: Schema) -> Schema:
        users = Schema("array", items=Schema("struct", fields=fields))
        return Schema("struct", fields={"users": users, "tags": Schema("map", keys=TEXT, items=TEXT)})

    full = schema(pin=Schema("int8"), city=TEXT)
    record = Record("t", {"users": [{"pin": 5, "city": "Brno"}], "tags": {"a": "x", "b": "y"}}, value_schema=full)
    mask = ("MaskField$Value", {"fields": "users.pin,tags.a", "replacement": "300"})
    [masked] = chain_of_steps(mask, strict_masks=True).apply([record.replace()]).records
    assert masked.value == {"users": [{"pin": 44, "city": "Brno"}], "tags": {"a": "300", "b": "y"}}
    assert masked.value_schema is full
    [removed] = hiding("ReplaceField$Value", "users.pin,tags.a").apply([record]).records
    assert removed.value == {"users": [{"city": "Brno"}], "tags": {"b": "y"}}
    assert removed.value_schema == schema(city=TEXT)


def test_a_nested_field_of_the_key_is_masked() -> None:
    chain = chain_of_steps(("MaskField$Key", {"fields": "user.email"}), strict_masks=True)
    [record] = chain.apply([Record("t", None, {"user": {"email": SECRET}})]).records
    assert record.key == {"user": {"email": ""}}


def test_a_nested_field_that_does_not_fit_the_replacement_rejects_its_record() -> None:
    chain = chain_of_steps(("MaskField$Value", {"fields": "user.pin", "replacement": "*"}), strict_masks=True)
    assert "user.pin is of type int" in rejection(chain, Record("t", {"user": {"pin": 7}}))


@pytest.mark.parametrize("kind", KAFKAS)
def test_a_nested_field_is_missing_only_without_strict_masks(kind: str, caplog: pytest.LogCaptureFixture) -> None:
    values = [{"user": {"email": SECRET}}] * 3
    chain = hiding(kind, "user.email")
    one_by_one(chain, values)
    chain.warn_of_missing_fields(is_last_call=True)
    assert caplog.messages == []
    results = one_by_one(hiding(kind, "user.email", strict=False), values)
    assert [result["user"] for result in results] == [{"email": SECRET}] * 3
    assert caplog.messages == [
        "transform t0 leaves user.email in clear: it is inside user, and Kafka's transforms see only top-level fields. "
        'The set defaults = "0.7" avoids this, with moldau.masks.strict=true'
    ]


@pytest.mark.parametrize("kind", HIDING)
@pytest.mark.parametrize(
    ("name", "value", "cause"),
    [
        ("email", UPDATE, "name before.email and after.email"),
        ("after.email", UPDATE | {"op": "c", "before": None}, "name before.email and after.email"),
        ("user.email", {"user": f'{{"email": "{SECRET}"}}'}, "inside JSON text"),
    ],
)
def test_a_field_that_a_step_cannot_reach_is_rejected_or_reported(
    kind: str, name: str, value: dict[str, Any], cause: str, caplog: pytest.LogCaptureFixture
) -> None:
    why = rejection(hiding(kind, name), Record("t", value))
    assert f"{name} would stay in clear" in why
    assert cause in why
    one_by_one(hiding(kind, name, strict=False), [value] * 2)
    assert caplog.text.count(f"leaves {name} in clear") == 1
    assert SECRET not in why + caplog.text


@pytest.mark.parametrize(
    "steps",
    [
        *([(kind, {setting: "before.email,after.email"})] for kind, setting in HIDING.items()),
        [("DropFields", {"fields": "*email"})],
        [("MaskField$Value", {"fields": "after.email"}), ("ReplaceField$Value", {"exclude": "before"})],
        [("ExtractNewRecordState", {}), ("MaskField$Value", {"fields": "email"})],
    ],
)
def test_a_change_event_passes_if_both_rows_are_covered(steps: list[tuple[str, dict[str, str]]]) -> None:
    [result] = one_by_one(chain_of_steps(*steps, strict_masks=True), [UPDATE])
    assert SECRET not in str(result)


def test_a_field_of_the_envelope_is_not_taken_for_a_column() -> None:
    event = UPDATE | {"after": {"source": "web"}}
    [result] = one_by_one(hiding("ReplaceField$Value", "source,before,phone"), [event])
    assert result == {"op": "u", "after": {"source": "web"}}


@pytest.mark.parametrize(
    ("names", "value"),
    [("before.mail,after.mail", UPDATE), ("mail.host", {"email": {"host": SECRET}})],
)
def test_a_renamed_column_of_a_nested_name_rejects_its_record(names: str, value: dict[str, Any]) -> None:
    record = Record("t", value, headers=[(RENAMES_HEADER, b'[["mail", "email"]]')])
    assert "renamed mail to email" in rejection(hiding("MaskField$Value", names), record)


def test_a_masked_field_that_stays_in_the_key_is_reported(caplog: pytest.LogCaptureFixture) -> None:
    steps = [(f"MaskField${side}", {"fields": "email"}) for side in ("Value", "Key")]
    for chain in (steps, steps[::-1], steps[:1]):
        assert caplog.messages == []
        chain_of_steps(*chain).apply([Record("t", {"email": SECRET}, {"email": SECRET}) for _ in range(2)])
    assert caplog.text.count("masks email, but the record's key has that field in clear") == 1
