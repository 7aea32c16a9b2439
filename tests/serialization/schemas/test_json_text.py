"""JSON as registries read and print it."""

import pytest

from moldau.serialization.schemas.errors import SchemaError
from moldau.serialization.schemas.json_text import java_double, read, write


def test_comments_and_byte_order_marks_are_skipped() -> None:
    assert read('\ufeff{"a": "// no comment", /* one\n */ "b": 1} // two') == {"a": "// no comment", "b": 1}


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("", "the schema is empty"),
        ('{"a": }', "invalid JSON: Expecting value in line 1, column 7"),
        ("NaN", "NaN is not valid JSON"),
        ("1e999", "the number 1e999 is too large"),
        ("1" * 5000, "a number has 5,000 digits"),
        ("[" * 100_000, "nested deeper"),
        ("[" * 250 + "]" * 250, "nested deeper than 200 levels"),
        ('"\ud800"', "surrogate"),
    ],
)
def test_invalid_text_raises_with_the_reason(text: str, message: str) -> None:
    with pytest.raises(SchemaError, match=message):
        read(text)


def test_values_are_printed_without_spaces_and_with_javas_escapes() -> None:
    assert write({"a": [1, 1.5, True, None, {}, []], "ü": 'x"\\\n\x1f\x7f'}) == (
        '{"a":[1,1.5,true,null,{},[]],"ü":"x\\"\\\\\\n\\u001F\x7f"}'
    )


@pytest.mark.parametrize(
    ("number", "text"),
    [
        (0.0, "0.0"),
        (-0.0, "-0.0"),
        (0.001, "0.001"),
        (0.0001, "1.0E-4"),
        (-0.000123, "-1.23E-4"),
        (9999999.0, "9999999.0"),
        (1e7, "1.0E7"),
        (123456789.5, "1.234567895E8"),
        (1.7976931348623157e308, "1.7976931348623157E308"),
        (5e-324, "5.0E-324"),
        (float("inf"), '"Infinity"'),
    ],
)
def test_doubles_are_printed_as_java_does(number: float, text: str) -> None:
    assert java_double(number) == text
