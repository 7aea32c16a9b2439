"""Debezium's BinaryDataConverter."""

from __future__ import annotations

from contextlib import closing

import pytest

from moldau.connect import BadSettings, Schema
from moldau.connect.converters import ConversionFailed, create_converter

HEARTBEAT = Schema("struct", name="Heartbeat", fields={"ts_ms": Schema("int64")})


@pytest.mark.parametrize("name", ["BinaryDataConverter", "ByteBufferConverter"])
def test_bytes_pass_and_other_values_go_to_the_delegate(name: str) -> None:
    delegate = {"delegate.converter.type": "JsonConverter", "delegate.converter.type.schemas.enable": "false"}
    converter = create_converter(f"io.debezium.converters.{name}", delegate).for_topic("t")
    assert converter.encode(b"\x00\xff", Schema("bytes")) == b"\x00\xff"
    assert converter.encode({"ts_ms": 1}, HEARTBEAT) == b'{"ts_ms":1}'
    assert converter.encode(None, None) is None


def test_a_delegate_may_use_a_registry(registry: str) -> None:
    delegate = {"delegate.converter.type": "AvroConverter", "delegate.converter.type.schema.registry.url": registry}
    with (
        closing(create_converter("BinaryDataConverter", delegate)) as converter,
        closing(create_converter("AvroConverter", {"schema.registry.url": registry})) as reader,
    ):
        converter.open({})
        reader.open({})
        assert reader.decode(converter.for_topic("beats").encode({"ts_ms": 1}, HEARTBEAT)).value == {"ts_ms": 1}


def test_without_a_delegate_the_error_names_its_setting() -> None:
    with pytest.raises(ConversionFailed, match=r"set the converter's delegate\.converter\.type"):
        create_converter("BinaryDataConverter", {"schemas.enable": "false"}).encode({"ts_ms": 1}, HEARTBEAT)


def test_a_bad_setting_of_the_delegate_is_reported_by_its_full_name() -> None:
    with pytest.raises(BadSettings) as raised:
        create_converter(
            "BinaryDataConverter", {"delegate.converter.type": "JsonConverter", "delegate.converter.type.odd": "1"}
        )
    assert list(raised.value.problems) == ["delegate.converter.type.odd"]
