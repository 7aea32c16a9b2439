"""Expressions: what they say of themselves, and what cannot be one."""

from __future__ import annotations

import pytest

from moldau.streams.dsl.values.expressions import as_expr, col, fields_of


def test_the_repr_of_an_expression_reads_like_its_source() -> None:
    assert repr((col("page") != "/health") & ~col("user").is_null()) == "((page != '/health') & ~user.is_null())"
    assert repr(1 + col("a") * 2 - 3) == "((1 + (a * 2)) - 3)"
    assert repr(col("path").str.starts_with("/a")) == "path.str.starts_with('/a')"
    assert repr(col("page").is_in({"x"})) == "page.is_in(['x'])"


def test_the_fields_of_an_expression_are_collected() -> None:
    assert set(fields_of((col("a") + col("b") > 3) | col("c").is_not_null())) == {"a", "b", "c"}
    assert list(fields_of(as_expr("a"))) == ["a"]


def test_and_or_and_not_on_an_expression_raise() -> None:
    with pytest.raises(TypeError, match=r"write &, \| and ~ instead of"):
        bool((col("a") > 1) and (col("b") > 1))
