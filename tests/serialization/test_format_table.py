"""The formats without a schema. The bytes are those of Kafka's serializers."""

from __future__ import annotations

import math
import subprocess
import sys
from random import Random
from typing import Any
from uuid import UUID

import msgspec
import pytest

from moldau.core.base.errors import ConfigError
from moldau.serialization.errors import InvalidData
from moldau.serialization.formats import FORMATS, format_named
from moldau.serialization.schemas import exact_json

ID = "123e4567-e89b-12d3-a456-426614174000"


@pytest.mark.parametrize(
    ("name", "value", "data", "text"),
    [
        ("json", {"a": [1, None]}, b'{"a":[1,null]}', '{"a":[1,null]}'),
        ("STRING", "ü", b"\xc3\xbc", "ü"),
        ("hex", b"\0\xff", b"\0\xff", "00ff"),
        ("base64", b"\0\xff", b"\0\xff", "AP8="),
        ("short", -2, b"\xff\xfe", "-2"),
        ("int", 258, b"\0\0\1\2", "258"),
        ("long", -(2**63), b"\x80" + bytes(7), "-9223372036854775808"),
        ("float", 0.10000000149011612, b"\x3d\xcc\xcc\xcd", "0.1"),
        ("float", 3.4028234663852886e38, b"\x7f\x7f\xff\xff", "3.4028235e38"),
        ("double", -math.inf, b"\xff\xf0" + bytes(6), "-Infinity"),
        ("boolean", True, b"\1", "true"),
        ("uuid", UUID(ID), ID.encode(), ID),
        ("msgpack", {"a": [1.5]}, b"\x81\xa1a\x91\xcb\x3f\xf8" + bytes(6), '{"a":[1.5]}'),
    ],
)
def test_each_format_converts_between_value_bytes_and_text(name: str, value: Any, data: bytes, text: str) -> None:
    form = format_named(name)
    assert (form.encode(value), form.decode(data), form.from_text(text.encode())) == (data, value, data)
    shown = form.to_json(data)
    assert shown == (text if isinstance(shown, str) else exact_json.loads(text))


@pytest.mark.parametrize(
    ("name", "value"),
    [("short", 2**15), ("long", 1.5), ("int", True), ("double", 2**53 + 1), ("float", 1e39), ("json", [math.nan])],
)
def test_a_value_is_not_changed_to_fit(name: str, value: Any) -> None:
    with pytest.raises(InvalidData, match=f"not valid as {name}"):
        FORMATS[name].encode(value)


@pytest.mark.parametrize(("name", "text"), [("double", "1e999"), ("msgpack", "0.1000000000000000000001"), ("int", "")])
def test_text_is_not_changed_to_fit(name: str, text: str) -> None:
    with pytest.raises(InvalidData):
        FORMATS[name].from_text(text.encode())


def test_msgpack_that_json_lacks_is_shown() -> None:
    data = msgspec.msgpack.encode({1: b"\xff", None: math.nan, "x": msgspec.msgpack.Ext(5, b"a")})
    assert FORMATS["msgpack"].to_json(data) == {"1": "/w==", "null": "NaN", "x": {"@type": 5, "@bytes": "YQ=="}}


def test_any_bytes_are_shown_or_invalid() -> None:
    random = Random(1)
    samples = [b"[" * 100_000, b"\x91" * 100_000, b"\xdd\xff\xff\xff\xff", b"\x81\x80\0"]
    samples += [random.randbytes(random.randrange(10)) for _ in range(300)]
    for form in (each for each in FORMATS.values() if not each.schema_type):
        for data in samples:
            try:
                exact_json.dumps(form.to_json(data))
            except InvalidData:
                pass


def test_an_unknown_format_lists_the_known_ones() -> None:
    with pytest.raises(ConfigError, match=r"unknown format 'xml'; the formats are json, text, .*json-schema"):
        format_named("xml")


def test_the_optional_packages_are_not_imported_early() -> None:
    program = "import sys, moldau.serialization.serdes, moldau.serialization.formats; print(*sys.modules)"
    loaded = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True).stdout.split()
    assert not {"google.protobuf", "jsonschema", "cryptography"}.intersection(loaded)
