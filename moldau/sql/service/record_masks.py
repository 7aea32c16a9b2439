"""Applies masking rules to records before a SQL query sees them."""

from __future__ import annotations

from moldau.serialization.masks.rules import TopicMask, apply_rules
from moldau.sql.topics.decoding import DecodedRecord, RecordMask


def record_mask(mask: TopicMask) -> RecordMask | None:
    """Return a function that masks a topic's records for SQL, or None if nothing in the topic is masked."""

    def header(name: str, value: bytes | None) -> bytes | None:
        text = mask.header_text(name)
        return value if value is None or text is None else text.encode()

    def masked(record: DecodedRecord) -> DecodedRecord:
        headers = [(name, header(name, value)) for name, value in record.headers]
        key = apply_rules(mask.key, record.synonyms, record.key)
        return DecodedRecord(key, apply_rules(mask.value, record.synonyms, record.value), headers)

    return masked if mask else None
