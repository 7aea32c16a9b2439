"""A registry converter names the setting to change when a topic has another format."""

from __future__ import annotations

from contextlib import closing

import pytest

from moldau.connect.converters.base import ConversionFailed
from moldau.connect.converters.registry.avro import AvroConverter


@pytest.mark.parametrize(("is_key", "advice"), [(True, "key.converter=StringConverter"), (False, "value.converter")])
def test_a_record_without_a_schema_id_names_the_converter_setting(is_key: bool, advice: str) -> None:
    with closing(AvroConverter({"schema.registry.url": "http://127.0.0.1:11000"})) as converter:  # never contacted
        converter.is_key = is_key
        with pytest.raises(ConversionFailed, match=f"has no schema id.*{advice}"):
            converter.decode_from("fees", b'["CZ",1]')
