"""A field that is cut out of stored rows has the same values as in the decoded rows."""

from random import Random
from typing import Any
from unittest import mock

import msgspec
import pytest

from moldau.streams.columnar import stored_fields
from moldau.streams.columnar.binary import binary
from moldau.streams.columnar.encoded_rows import EncodedRows
from moldau.streams.columnar.json_cells import ROWS_MIN
from moldau.streams.dsl.values.schema import value_type
from tests.support.scale import seed_range

pytestmark = pytest.mark.slow  # it compiles kernels

# Some names end with others, also after an escaped quote.
NAMES = ["a", "aa", 'x,"a', "é", "a b", "long_" * 9, "n", "id"]
PIECES = ['"a":', ',"a":1', "\\", '"', ",", ":", "}", "é😀", "\n", "x" * 31, "x" * 200]


def reader_of(kinds):
    fields = {f"f{number}": name for number, name in enumerate(kinds)}
    row = msgspec.defstruct("Row", [(field, kinds[name]) for field, name in fields.items()], rename=fields)
    return EncodedRows("rows", value_type(row))


def random_value(random, kind):
    text = "".join(random.choices(PIECES, k=random.randrange(5)))
    values = {str: text, int: random.randrange(-999, 10**12), float: random.random(), bool: random.random() < 0.5}
    return values[kind] if random.random() < 0.9 else None


def without_whole_rows():
    return mock.patch.object(stored_fields, "lines_of", side_effect=AssertionError("whole rows were parsed"))


@pytest.mark.parametrize("seed", seed_range("stored fields", test=3, prove=300))
def test_each_field_is_found_among_texts_that_resemble_it(seed):
    random = Random(seed)
    kinds = {name: random.choice([str, str, int, float, bool]) for name in NAMES}
    rows = [
        {name: random_value(random, kinds[name]) for name in random.sample(NAMES, len(NAMES))} for _ in range(ROWS_MIN)
    ]
    rows.insert(random.randrange(ROWS_MIN), None)
    stored = binary([row and msgspec.json.encode(row) for row in rows])
    for name in NAMES:
        members = stored_fields._members(stored.drop_nulls(), name)
        assert members.to_list() == [msgspec.json.encode({name: row[name]}) for row in rows if row]
    declared = {name: kind | None for name, kind in kinds.items() if '"' not in name}
    for number, name in enumerate(declared):
        cells = reader_of(declared).lazy(stored).cells(f"f{number}")
        assert cells.to_list() == [row and row[name] for row in rows]


@pytest.mark.parametrize("before", [{"a": 2}, [{"b": 1, "a": 2}], '{"a":2}'])
def test_a_member_of_a_nested_object_is_not_taken_for_the_field(before):
    reader = reader_of({"a": int, "before": Any} | dict.fromkeys("cdefgh", int))
    row = msgspec.json.encode({"before": before} | dict.fromkeys("acdefgh", 1))
    assert set(reader.lazy(binary([row] * ROWS_MIN)).cells("f0")) == {1}


def test_a_row_that_ends_before_the_value_is_not_completed_from_the_next_row():
    reader = reader_of(dict.fromkeys("abcde", str))
    row = b'{"b":"%s","a":"the \\" value"}' % (b"x" * 40)
    for size in range(len(row) - 1):
        assert reader_of(dict.fromkeys("abcde", str)).lazy(binary([row[:size], row] * ROWS_MIN)).cells("f0") is None
    assert set(reader.lazy(binary([row] * ROWS_MIN)).cells("f0")) == {'the " value'}


@pytest.mark.parametrize(("width", "read"), [(20, 4), (100, 100)])
def test_few_fields_and_very_wide_rows_need_no_parsing_of_whole_rows(width, read):
    row = {f"column_{number}": number for number in range(width)}
    values = reader_of(dict.fromkeys(row, int)).lazy(binary([msgspec.json.encode(row)] * ROWS_MIN))
    with without_whole_rows():
        assert [values.cells(f"f{number}")[-1] for number in range(read)] == list(range(read))
