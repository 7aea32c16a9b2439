"""Confluent's transforms, and ExtractChangedRecordState, which `test_against_java` also compares with its class."""

from __future__ import annotations

import math

import pytest

from moldau.connect import BadSettings
from moldau.connect.transforms import Record, Transform, TransformFailed
from moldau.connect.transforms.registry import build_steps

CONFLUENT = "io.confluent.connect.transforms."


def transform(kind: str, settings: dict[str, str]) -> Transform:
    given = {f"transforms.t.{name}": text for name, text in settings.items()}
    return build_steps({"transforms": "t", "transforms.t.type": kind, **given})[0].transform


def test_changed_columns_are_listed_in_headers() -> None:
    before = {"id": 1, "name": "a", "photo": b"x", "ratio": math.nan, "note": None}
    event = {"op": "u", "source": {}, "before": before, "after": before | {"name": "b", "note": ""}}
    step = transform("ExtractChangedRecordState", {"header.changed.name": "new", "header.unchanged.name": "same"})
    headers = [("new", b'["name","note"]'), ("same", b'["id","photo","ratio"]')]
    assert step.apply(Record("t", event)) == Record("t", event, headers=headers)
    assert step.apply(Record("t", None)) == Record("t", None)


@pytest.mark.parametrize(("side", "field"), [("Key", ""), ("Value", "to"), ("Header", "to")])
def test_the_topic_is_taken_from_the_record(side: str, field: str) -> None:
    record = Record("t", {"to": "Value"}, "Key", headers=[("to", b"Header")])
    assert transform(f"{CONFLUENT}ExtractTopic${side}", {"field": field}).apply(record) == record.replace(topic=side)


@pytest.mark.parametrize("value", [None, {}, {"to": None}])
def test_a_record_without_a_topic_name_is_rejected_unless_it_may_keep_its_topic(value: object) -> None:
    with pytest.raises(TransformFailed, match=r"skip\.missing\.or\.null"):
        transform("ExtractTopic$Value", {"field": "to"}).apply(Record("t", value))
    lenient = transform("ExtractTopic$Value", {"field": "to", "skip.missing.or.null": "true"})
    assert lenient.apply(Record("t", value)) == Record("t", value)


@pytest.mark.parametrize(("behavior", "warnings"), [("warn", 1), ("ignore", 0)])
def test_tombstones_are_dropped_and_counted(behavior: str, warnings: int, caplog: pytest.LogCaptureFixture) -> None:
    step = transform(f"{CONFLUENT}TombstoneHandler", {"behavior": behavior})
    assert [step.apply(Record("t", value)) for value in (None, "", None)] == [None, Record("t", ""), None]
    assert (step.counts["tombstones"], caplog.text.count("drops a tombstone")) == (2, warnings)


def test_tombstones_of_later_batches_are_not_logged(caplog: pytest.LogCaptureFixture) -> None:
    step = transform("TombstoneHandler", {})
    for _ in range(2):
        step.apply(Record("t", None))
        step.counts.clear()  # as the chain does after each batch
    assert caplog.text.count("drops a tombstone") == 1


def test_tombstones_can_be_rejected() -> None:
    with pytest.raises(TransformFailed, match="tombstone"):
        transform("TombstoneHandler", {"behavior": "fail"}).apply(Record("t", None))


@pytest.mark.parametrize("kind", [f"{CONFLUENT}Filter$Value", "io.debezium.transforms.Filter"])
def test_a_filter_with_a_condition_is_not_taken_for_kafkas_which_drops_everything(kind: str) -> None:
    with pytest.raises(BadSettings, match="use Keep"):
        transform(kind, {})
