"""Fields, kinds, and what is refused before a program runs."""

from __future__ import annotations

from typing import Annotated

import msgspec
import pytest

from moldau.streams.dsl.values.expressions import Expr, col
from moldau.streams.dsl.values.schema import FieldType, type_of, value_type


class Row(msgspec.Struct):
    name: str
    size: int
    share: float | None
    tags: int | str
    level: Annotated[int, msgspec.Meta(ge=0)]


def test_structs_and_plain_values_get_their_field_types() -> None:
    kinds = [FieldType.STR, FieldType.INT, FieldType.FLOAT, FieldType.OTHER, FieldType.INT]
    assert list(value_type(Row).schema.values()) == kinds
    assert value_type(str).schema == {"value": FieldType.STR}
    with pytest.raises(TypeError, match=r"msgspec\.Struct"):
        value_type(set)


@pytest.mark.parametrize(
    ("expr", "kind"),
    [
        (col("size") * 2 + 1, FieldType.INT),
        (col("size") / 2, FieldType.FLOAT),
        (col("size") + col("share"), FieldType.FLOAT),
        (col("name") + "x", FieldType.STR),
        (col("name").str.len_chars() > 3, FieldType.BOOL),
        (col("name").str.to_lowercase(), FieldType.STR),
        (col("share").fill_null(0), FieldType.FLOAT),
        (col("share").is_null() | (col("size") == 1.5), FieldType.BOOL),
    ],
)
def test_the_type_of_an_expression_is_inferred(expr: Expr, kind: FieldType) -> None:
    assert type_of(expr, value_type(Row).schema) is kind


@pytest.mark.parametrize(
    ("expr", "said"),
    [
        (col("naem") == "x", "there is no field 'naem'; the fields are name, size"),
        (col("tags") == "x", "use a Python function"),
        (col("name") > 3, "compares str with int"),
        (col("name") * 2, "needs int or float, not str"),
        (col("size") & col("size"), "needs bool, not int"),
        (col("size").str.contains("1"), "needs str, not int"),
    ],
)
def test_unknown_fields_and_wrong_types_are_rejected(expr: Expr, said: str) -> None:
    with pytest.raises((TypeError, ValueError), match=said):
        type_of(expr, value_type(Row).schema)
