"""Which defaults fit which types."""

import json

import pytest

from moldau.serialization.schemas.avro import AvroSchema
from moldau.serialization.schemas.avro.defaults import fits, typed
from moldau.serialization.schemas.errors import SchemaError


def type_of(text: str):
    return AvroSchema(text).type


@pytest.mark.parametrize(
    ("text", "good", "bad"),
    [
        ('"int"', [0, -(2**31)], [2**31, 1.5, True, "1", None]),
        ('"long"', [2**63 - 1], [2**63]),
        ('"double"', [1, 1.5], [True, "1"]),
        ('"bytes"', ["\u00ff"], [1]),
        ('["null","string"]', [None, "x"], [1, []]),
        ('{"type":"array","items":"int"}', [[], [1]], [["x"], {}]),
        ('{"type":"map","values":"int"}', [{}, {"a": 1}], [{"a": "x"}, []]),
        ('{"type":"record","name":"R","fields":[{"name":"a","type":"int"}]}', [{"a": 1}], [{}, {"a": "x"}]),
    ],
)
def test_defaults_fit_their_type(text: str, good: list, bad: list) -> None:
    type_ = type_of(text)
    assert [value for value in good if not fits(type_, value)] == []
    assert [value for value in bad if fits(type_, value)] == []


def test_a_default_becomes_a_value_of_its_type() -> None:
    assert repr(typed(type_of('["null",{"type":"array","items":"double"}]'), [1, 2.5])) == "[1.0, 2.5]"


def test_nested_unions_are_checked_without_exponential_work() -> None:
    """Each level could be either record: without memory this would take 2^60 steps."""
    other = '{"name":"x","type":["int","A","B"]}'
    text = (
        '[{"type":"record","name":"A","fields":[{"name":"x","type":["int","A",'
        f'{{"type":"record","name":"B","fields":[{other}]}}]}}]}},"B"]'
    )
    value: object = "wrong"
    for _ in range(60):
        value = {"x": value}
    assert not fits(type_of(text), value)


def test_a_default_that_could_be_its_own_record_is_rejected() -> None:
    """Avro for Java cannot read such a schema, even if a later branch fits."""
    field = {"name": "d", "type": ["R", {"type": "map", "values": "int"}], "default": {}}
    with pytest.raises(SchemaError, match="default"):
        type_of(json.dumps({"type": "record", "name": "R", "fields": [field]}))
    field["type"] = field["type"][::-1]
    assert type_of(json.dumps({"type": "record", "name": "R", "fields": [field]}))
