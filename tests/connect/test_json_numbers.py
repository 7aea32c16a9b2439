"""Numbers keep their digits through the JSON converter, whatever else is in their batch."""

from __future__ import annotations

import math
import random
from decimal import Decimal

import pytest

from moldau.connect import Schema
from moldau.connect.converters import ConversionFailed
from moldau.connect.converters.json_converter import JsonConverter
from moldau.connect.json_numbers import may_need_decimals


@pytest.mark.parametrize(
    "text", ["1.123456789012345678", "12.50", "1e-400", "1E+400", "9007199254740993.0", "0.1", "-2.5e10", "1.0"]
)
def test_exact_numbers_are_the_same_on_every_path(text: str) -> None:
    converter = JsonConverter({"schemas.enable": "false"})
    converter.exact_numbers = True
    content = b'{"v":%b}' % text.encode()
    alone = converter.decode(content).value["v"]
    assert Decimal(str(alone)) == Decimal(text)
    for batch in ([content], [content, b'{"v":0.12345678901234567890}']):
        rows = converter.decode_rows(batch)
        assert rows is not None
        assert repr(rows.values[0][0]) == repr(converter.decode_all(batch)[0][0]["v"]) == repr(alone)


def test_a_number_is_the_same_among_few_and_many_fractions() -> None:
    converter = JsonConverter({"schemas.enable": "false"})
    rng = random.Random(1)
    converter.exact_numbers = True
    for _ in range(2000):
        whole, fraction = (rng.randrange(10 ** rng.randint(1, 12)) for _ in range(2))
        text = f"{rng.choice(['', '-'])}{whole}.{fraction}{rng.choice(['', '', '0', 'e5', 'E-401', 'e401'])}"
        is_float = repr(float(text)) == text or not may_need_decimals(text.encode())
        for padding in ("", " " * 500):
            (value,), _ = converter.decode_all([(text + padding).encode()])
            assert repr(value) == repr(float(text) if is_float else Decimal(text))


def test_other_sinks_get_floats() -> None:
    assert repr(JsonConverter({"schemas.enable": "false"}).decode(b"12.50").value) == "12.5"


def test_non_finite_floats_are_strings_as_in_kafka_connect() -> None:
    plain = JsonConverter({"schemas.enable": "false"})
    typed = JsonConverter({})
    assert plain.encode({"a": math.nan, "b": None}, None) == b'{"a":"NaN","b":null}'
    assert plain.encode([math.inf, -math.inf], None) == b'["Infinity","-Infinity"]'
    assert typed.decode(typed.encode({"a": -math.inf}, None)).value == {"a": -math.inf}


def test_a_decimal_is_written_with_the_scale_of_its_schema() -> None:
    converter = JsonConverter({})
    schema = Schema("decimal", scale=2)
    assert converter.decode(converter.encode(Decimal("1.5"), schema)).value == Decimal("1.5")
    mixed = [Decimal("1.5"), Decimal("0.125")]
    assert converter.decode(converter.encode(mixed, None)).value == mixed
    with pytest.raises(ConversionFailed, match="more digits than the scale 2"):
        converter.encode(Decimal("0.125"), schema)
