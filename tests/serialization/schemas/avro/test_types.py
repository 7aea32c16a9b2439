"""Names, and which logical types are valid."""

import pytest

from moldau.serialization.schemas.avro.types import AvroFixed, AvroName, AvroType


def test_a_dot_in_a_name_overrides_the_namespace() -> None:
    assert AvroName.of("Order", "shop").full == "shop.Order"
    assert AvroName.of("other.Order", "shop").full == "other.Order"
    assert AvroName.of(".Order", "shop").full == "Order"


@pytest.mark.parametrize(
    ("kind", "properties", "logical"),
    [
        ("int", {"logicalType": "date"}, "date"),
        ("long", {"logicalType": "date"}, None),
        ("string", {"logicalType": "uuid"}, "uuid"),
        ("bytes", {"logicalType": "decimal", "precision": 4, "scale": 2}, "decimal"),
        ("bytes", {"logicalType": "decimal", "precision": 4, "scale": 5}, None),
        ("bytes", {"logicalType": "decimal"}, None),
        ("bytes", {"logicalType": ["decimal"]}, None),
    ],
)
def test_logical_types_count_only_where_they_are_valid(kind: str, properties: dict, logical: str | None) -> None:
    assert AvroType(kind=kind, properties=properties).logical == logical


def test_a_fixed_decimal_must_have_room_for_its_digits() -> None:
    decimal = {"logicalType": "decimal", "precision": 9}
    assert AvroFixed(name=AvroName("D", ""), size=4, properties=decimal).logical == "decimal"
    assert AvroFixed(name=AvroName("D", ""), size=3, properties=decimal).logical is None
    assert AvroFixed(name=AvroName("D", ""), size=12, properties={"logicalType": "duration"}).logical == "duration"
    assert AvroFixed(name=AvroName("D", ""), size=11, properties={"logicalType": "duration"}).logical is None
