"""The kernel's columns equal those of decoded values."""

from __future__ import annotations

import itertools
import json

import pytest

from moldau.serialization.schemas import exact_json
from moldau.sql.documents import scalars
from moldau.sql.documents.flat_json import flat_columns
from moldau.sql.documents.shapes import StructShape, arrow_array, caveats, widened
from moldau.streams.columnar.records import from_lists

pytestmark = pytest.mark.slow

TEXTS = (
    "null",
    "true",
    "0",
    "-0",
    "-0.0",
    "7",
    "9007199254740993",
    "9223372036854775808",
    "1.50",
    "1e-7",
    "1e999",
    "0.30000000000000004",
    "0.1234567890123456789",
    "9007199254740993.0",
    "[1]",
    '{"a":1}',
    '""',
    '"é\\n\\u00e9"',
    '"NaN"',
    '"2026-01-01"',
    '"2026-01-01T10:00:00+01:00"',
    '"2026-01-01 10:00"',
    '"10:00:00"',
    '1,"new":1',
    "01",
)


def test_the_kernel_accepts_only_what_fits_without_a_warning() -> None:
    shapes = [shape for shape in vars(scalars).values() if isinstance(shape, scalars.Scalar)]
    shapes.remove(scalars.DOCUMENT)  # it keeps digits that decoded values lack
    shapes += map(scalars.fixed_point_type, (1, 2, 19, 38))
    shapes += [StructShape({"a": shape}) for shape in shapes]
    accepted = 0
    for shape, text in itertools.product(shapes, [*TEXTS, *(f'{{"a":{text}}}' for text in TEXTS)]):
        lines = [f'{{"v":{text}}}'.encode(), b'{"w":[{}]}'] * 128
        spans = from_lists([None] * 256, lines, [0] * 256, range(256)).spans
        if (columns := flat_columns(spans, {"v": shape, "w": scalars.UNKNOWN}, ["v"])) is not None:
            accepted += text != "null"
            values = [exact_json.loads(line).get("v") for line in lines]
            assert "new" not in text
            assert (widened(shape, values), list(caveats("v", shape, values))) == (shape, []), text
            assert columns == [arrow_array(shape, values)], text
    assert accepted >= 80


@pytest.mark.parametrize(("is_ascii", "ending"), [(False, ""), (True, ""), (True, "\n")])
def test_the_kernel_reads_ordinary_json(is_ascii: bool, ending: str) -> None:
    row = {f"f{number}": number for number in range(100)} | {"größe": 'ä "\n', "a\\b": {"é": 1}, "tags": [{"a": 1}]}
    lines = [(json.dumps(row, ensure_ascii=is_ascii) + ending).encode()] * 256
    spans = from_lists([None] * 256, lines, [0] * 256, range(256)).spans
    spans.sizes[0] = -1
    fields = widened(scalars.UNKNOWN, [row]).fields
    wanted = ["f1", "f65", "größe", "a\\b"]
    columns = flat_columns(spans, fields, wanted)
    assert [column.to_pylist()[:2] for column in columns] == [[None, row[name]] for name in wanted]
    assert flat_columns(spans.taken(slice(1)), fields, wanted)[0].to_pylist() == [None]


@pytest.mark.parametrize("text", ['{"a": 1.50, "b": "\\"\\u00e9"}', '[{"a":{}}]'])
def test_the_kernel_keeps_the_text_of_a_document(text: str) -> None:
    lines = [f'{{"v":{text}}}'.encode(), b'{"v":null}'] * 128
    spans = from_lists([None] * 256, lines, [0] * 256, range(256)).spans
    [column] = flat_columns(spans, {"v": scalars.DOCUMENT}, ["v"])
    assert column.to_pylist()[:2] == [text, None]
