"""The limits can be set while the process runs."""

import pytest

from moldau.serialization.schemas import limits, parse
from moldau.serialization.schemas.errors import SchemaError


def test_a_changed_limit_applies_at_once(monkeypatch) -> None:
    text = '{"type":"array","items":{"type":"array","items":"int"}}'
    assert parse("AVRO", text).text == text
    monkeypatch.setattr(limits, "MAX_DEPTH", 2)
    with pytest.raises(SchemaError, match="nested deeper than 2 levels"):
        parse("AVRO", text)
    monkeypatch.setattr(limits, "MAX_TEXT", 5)
    with pytest.raises(SchemaError, match="55 characters, the limit is 5"):
        parse("AVRO", text)
