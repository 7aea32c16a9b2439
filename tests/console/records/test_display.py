"""Records as they are shown: decoded where they can be, and never with what is masked."""

from __future__ import annotations

import msgspec
import pytest

from moldau.console.records.display import UNDECODED, DisplayDecoder, as_object, plain, pretty
from moldau.console.records.filter_expressions import compile_expression
from moldau.core.protocol.batch import Record
from moldau.serialization.masks.rules import HIDDEN, FieldMask, TopicMask
from moldau.serialization.schema_decoder import DecodedValue

EMAIL = TopicMask(value=[FieldMask(fields=(("email",),))])


def shown(value: bytes | None, mask: TopicMask = TopicMask(), key: bytes | None = None, headers: tuple = ()):  # noqa: B008
    return DisplayDecoder("t", mask).shown(0, Record(7, 1000, key, value, headers))


@pytest.mark.parametrize(
    ("data", "kind", "value"),
    [
        (b'{"a": 1}', "json", {"a": 1}),
        (b"12.5", "text", 12.5),
        (b"007", "text", "007"),
        (b"{broken", "text", "{broken"),
        (b"caf\xc3\xa9", "text", "caf\u00e9"),
        (b"\xff\x00", "bytes", "ff00"),
        (b"", "text", ""),
        (b"[" * 100_000, "text", "[" * 100_000),
    ],
)
def test_bytes_are_displayed_according_to_their_detected_kind(data: bytes, kind: str, value: object) -> None:
    assert plain(data)[:2] == (kind, value)


def test_masked_fields_are_nowhere() -> None:
    record = shown(b'{"email": "secret", "id": 1}', EMAIL)
    assert "secret" not in repr(record)
    assert record.value.value == {"email": HIDDEN, "id": 1}
    assert record.masked
    assert as_object(record)["value"] == {"email": HIDDEN, "id": 1}


@pytest.mark.parametrize("value", [b"secret", b"\xff secret", b'{"email": "secret"', b'"secret"'])
def test_an_undecodable_masked_value_is_hidden_whole(value: bytes) -> None:
    record = shown(value, EMAIL)
    assert "secret" not in repr(record)
    assert (record.value.text, record.masked) == (UNDECODED, True)


def test_a_decoding_error_does_not_quote_a_masked_record() -> None:
    def decode(data: bytes, *_: object) -> DecodedValue:
        return DecodedValue(None, 3, "AVRO", f"cannot read {data!r}")

    record = DisplayDecoder("t", EMAIL, decode).shown(
        0, Record(offset=0, timestamp=0, key=None, value=b'{"email": "secret"}')
    )
    assert "secret" not in repr(record)
    open_one = DisplayDecoder("t", TopicMask(), decode).shown(0, Record(offset=0, timestamp=0, key=None, value=b"x"))
    assert "cannot read" in open_one.value.problem


def test_keys_and_headers_are_masked() -> None:
    mask = TopicMask(key=[FieldMask(whole=True)], headers={"token": HIDDEN})
    record = shown(b"v", mask, b"secret", (("Token", b"secret"), ("other", None)))
    assert "secret" not in repr(record)
    assert [content.kind for _, content in record.headers] == ["masked", "null"]
    assert not shown(None, EMAIL).masked  # there was nothing


def test_bytes_that_are_not_text_are_exported_as_base64() -> None:
    record = shown(b"\xff", key=b'{"a":1}', headers=(("h", b"\xfe"),))
    text = msgspec.json.decode(msgspec.json.encode(as_object(record)))
    assert (text["key"], text["value_base64"], text["headers"]) == (
        '{"a":1}', "/w==", [{"key": "h", "value_base64": "/g=="}]
    )  # fmt: skip


def test_json_objects_are_pretty_printed() -> None:
    assert pretty(plain(b'{"a":[1]}')) == '{\n  "a": [\n    1\n  ]\n}'
    assert pretty(plain(b"12")) == "12"


def test_a_search_sees_through_escapes_and_hexadecimal() -> None:
    assert 'caf\u00e9 "x"' in shown(rb'{"a": ["caf\u00e9 \"x\""]}').texts()
    assert any("order-7" in text for text in shown(b"\xff\x00order-7").texts())
    assert not any("secret" in text for text in shown(rb'{"email": "\u0073ecret", "a": "\n"}', EMAIL).texts())


def test_masking_keeps_digits_and_hides_undecoded_protobuf_data() -> None:
    assert "0.12345678901234567891" in shown(b'{"email": "a", "n": 0.12345678901234567891}', EMAIL).value.text
    value = {"more": {"@bytes": "secret"}, "@unknown_fields": {"1": ["secret"]}}
    assert "secret" not in repr(
        DisplayDecoder("t", EMAIL, lambda *_: DecodedValue(value, 1, "PROTOBUF")).shown(
            0, Record(offset=0, timestamp=0, key=None, value=b"x")
        )
    )


def test_exports_keep_bytes_that_are_not_decoded() -> None:
    record = Record(offset=0, timestamp=0, key=None, value=b"\0\0\0\0\0\xff")
    failed = DisplayDecoder(
        "t", TopicMask(), lambda *_: DecodedValue(value=None, schema_id=0, kind="", problem="no such schema")
    ).shown(0, record)
    decoded = DisplayDecoder("t", TopicMask(), lambda *_: DecodedValue({"a": 1}, 0, "AVRO")).shown(0, record)
    assert as_object(failed)["value_base64"] == as_object(decoded, raw=True)["value_base64"] == record.value
    assert as_object(decoded)["value"] == {"a": 1}


def test_filters_see_all_digits_of_json_without_a_schema() -> None:
    names = {"value": plain(b'{"price": 0.10000000000000000001, "large": 1e999}').value}
    assert compile_expression('value["price"] > 0.1 and value["large"] > 1e308')(names)
