"""Keys, values and headers through forms and back, whatever their bytes."""

from __future__ import annotations

import pytest

from moldau.console.errors import PageError
from moldau.console.forms.produce_form import as_field, from_field, headers_from, headers_text


@pytest.mark.parametrize("data", [None, b"", b"a\nb\tc", b"a\r\nb", b"\x00", b"\xff", "caf\u00e9\u00a0".encode()])
def test_the_same_bytes_come_back(data: bytes | None) -> None:
    field = as_field(data)
    assert from_field("value", field.form, field.text.replace("\n", "\r\n")) == data  # as browsers send lines


def test_headers_round_trip_through_form_text() -> None:
    headers = [("a", b"1"), ("b", None), ("c", b"\xff"), ("d", b"base64:x"), ("e", b" x"), ("f", b"x: y")]
    assert headers_from(headers_text(headers)) == headers


def test_names_of_headers_stay_what_they_are() -> None:
    headers = [
        ("ce:id", b"1"),
        ("urn:x", None),
        ('"a"', b"2"),
        ('"', b"3"),
        ("", b"4"),
        (" b ", b""),
        ("a\u2028b", b"5"),
    ]
    assert headers_from(headers_text(headers)) == headers
    assert headers_from('"half: 1') == [('"half', b"1")], "a quote that opens no text is part of the name"


@pytest.mark.parametrize("wrong", ["value: base64:?", ": x"])
def test_a_malformed_header_line_is_rejected(wrong: str) -> None:
    with pytest.raises(PageError):
        headers_from(wrong)
