"""Types that the decoder has checked, and COPY rows formatted in bulk, give the results of the general path."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import product
from typing import Any

import pytest

from moldau.connect import BadRecords, SinkRecord
from moldau.connect.converters.json_converter import JsonConverter
from moldau.connect.records import RowRecords
from moldau.connect.sql.postgresql import binary_copy
from tests.connect.sql.conftest import Target
from tests.connect.sql.sink.test_existing_tables import PLACE, records, started

INTEGERS = ["1", "-0", "null", *map(str, (2**31, 2**63 - 1, -(2**63)))]
TOO_LARGE = list(map(str, (2**63, -(2**63) - 1, 2**64, 2**64 + 2**62, -(2**64), 10**30)))
STRINGS = ['"1"', '""', '"ä\\n\\\\"', '"ab  "', "null"]
OTHERS = ["true", "1.0", "1.50", "1e2", "[1]", '"\\u0000"']


def decoded(texts: Sequence[str]) -> tuple[Sequence[SinkRecord], RowRecords]:
    converter = JsonConverter({"schemas.enable": "false"})
    converter.exact_numbers = True
    contents = [f'{{"id":{index},"v":{text}}}'.encode() for index, text in enumerate(texts)]
    general = records(*(converter.decode(content).value for content in contents))
    rows = converter.decode_rows(contents)
    assert rows is not None
    return general, RowRecords("t", rows, {PLACE: len(texts)}, general.__getitem__)


def outcome(target: Target, column: str, batch: Sequence[SinkRecord]) -> Any:
    target.sql(f"DROP TABLE IF EXISTS t, moldau_connect_offsets; CREATE TABLE t (id bigint, v {column})")
    reasons = None
    with started(target.url) as sink:
        try:
            sink.put(batch)
        except BadRecords as bad:
            reasons = bad.reasons
    return reasons, target.sql("SELECT * FROM t ORDER BY id")


def test_the_type_of_the_first_value_changes_no_later_one() -> None:
    for texts in product(["1", '"a"', "true"], INTEGERS + TOO_LARGE + STRINGS + OTHERS):
        general, fast = decoded(texts)
        assert repr(fast.rows.values) == repr([tuple(record.value.values()) for record in general])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("column", "texts"),
    [
        *product(["bigint", "int", "text"], [INTEGERS]),
        *product(["text", "varchar(3)", "text[]", "bigint"], [STRINGS]),
        *product(["boolean", "bigint"], [["true", "false", "null"], ["1", "true", '"true"']]),
        *[("bigint", ["1", number]) for number in TOO_LARGE[:2]],
        ("text", ['"a"', '"\\u0000"']),
    ],
)
def test_both_paths_store_and_reject_the_same(
    postgresql: Target, monkeypatch: pytest.MonkeyPatch, column: str, texts: list[str]
) -> None:
    general, fast = decoded(texts[:1] * 510 + texts)
    assert binary_copy._FORMAT_ROW is not None
    result = outcome(postgresql, column, fast)
    monkeypatch.setattr(binary_copy, "_FORMAT_ROW", None)
    assert result == outcome(postgresql, column, general)
