"""Fields, kinds, and what is refused before a program runs."""

from __future__ import annotations

from typing import Annotated

import msgspec
import pytest

from moldau.streams.expressions import Expr, col
from moldau.streams.schema import Kind, kind_of, value_type


class Row(msgspec.Struct):
    name: str
    size: int
    share: float | None
    tags: list[str]
    level: Annotated[int, msgspec.Meta(ge=0)]


def test_fields_of_structs_and_plain_values() -> None:
    kinds = [Kind.STR, Kind.INT, Kind.FLOAT, Kind.OTHER, Kind.INT]
    assert list(value_type(Row).schema.values()) == kinds
    assert value_type(str).schema == {"value": Kind.STR}
    with pytest.raises(TypeError, match=r"msgspec\.Struct"):
        value_type(dict)


@pytest.mark.parametrize(
    ("expr", "kind"),
    [
        (col("size") * 2 + 1, Kind.INT),
        (col("size") / 2, Kind.FLOAT),
        (col("size") + col("share"), Kind.FLOAT),
        (col("name") + "x", Kind.STR),
        (col("name").str.len_chars() > 3, Kind.BOOL),
        (col("name").str.to_lowercase(), Kind.STR),
        (col("share").fill_null(0), Kind.FLOAT),
        (col("share").is_null() | (col("size") == 1.5), Kind.BOOL),
    ],
)
def test_kinds_of_expressions(expr: Expr, kind: Kind) -> None:
    assert kind_of(expr, value_type(Row).schema) is kind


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
def test_what_cannot_be(expr: Expr, said: str) -> None:
    with pytest.raises((TypeError, ValueError), match=said):
        kind_of(expr, value_type(Row).schema)
