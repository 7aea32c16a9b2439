"""Applies masking rules to records before SQL sees them, with the same result as on a topic's page."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from moldau.console.records.display import OPAQUE_FIELDS, UNDECODED
from moldau.console.records.masking import FieldMask, TopicMask, mask_fields
from moldau.sql.topics.decoding import DecodedRecord, RecordMask


def record_mask(mask: TopicMask) -> RecordMask | None:
    """Return None if nothing in the topic is masked."""

    def header(name: str, value: bytes | None) -> bytes | None:
        text = mask.header_text(name)
        return value if value is None or text is None else text.encode()

    def masked(record: DecodedRecord) -> DecodedRecord:
        headers = [(name, header(name, value)) for name, value in record.headers]
        return DecodedRecord(_masked(record.key, mask.key), _masked(record.value, mask.value), headers)

    return masked if mask else None


def _masked(value: Any, rules: Sequence[FieldMask]) -> Any:
    if value is None or not rules:
        return value
    for rule in rules:
        if rule.whole:
            return rule.text
    if not isinstance(value, dict | list):
        return UNDECODED
    try:
        for rule in rules:
            value = mask_fields(value, (*rule.fields, *OPAQUE_FIELDS), rule.text)
    except RecursionError:
        return UNDECODED
    return value
