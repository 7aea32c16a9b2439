"""What aggregates give, and over what they cannot be computed."""

from __future__ import annotations

import pytest

from moldau.streams.dsl import aggregates
from moldau.streams.dsl.values.expressions import col
from moldau.streams.dsl.values.schema import FieldType

SCHEMA = {"name": FieldType.STR, "size": FieldType.INT}


def test_each_aggregate_has_its_result_type() -> None:
    assert aggregates.count().result(SCHEMA) is FieldType.INT
    assert aggregates.sum("size").result(SCHEMA) is FieldType.INT
    assert aggregates.sum(col("size") / 2).result(SCHEMA) is FieldType.FLOAT
    assert aggregates.mean("size").result(SCHEMA) is FieldType.FLOAT
    assert aggregates.max("name").result(SCHEMA) is FieldType.STR


def test_the_sum_of_a_string_field_is_rejected() -> None:
    with pytest.raises(TypeError, match=r"sum\(name\) needs a number, not str"):
        aggregates.sum("name").result(SCHEMA)
