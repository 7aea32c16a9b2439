"""Applies masking rules to records before a SQL query sees them."""

from __future__ import annotations

from moldau.serialization.masks.rules import TopicMask, apply_rules
from moldau.sql.topics.decoding import DecodedRecord


class RuleMask:
    """A `RecordMask` that applies the rules of one topic."""

    def __init__(self, mask: TopicMask) -> None:
        self._mask = mask
        self.masks_values = bool(mask.value)
        self.keeps_structures = mask.keeps_structures

    def __call__(self, record: DecodedRecord) -> DecodedRecord:
        mask = self._mask
        headers = [(name, self._header(name, value)) for name, value in record.headers]
        key = record.key
        if key is not None:
            key = apply_rules(mask.key_rules(has_fields=isinstance(key, dict | list | bytes)), record.synonyms, key)
        return DecodedRecord(key, apply_rules(mask.value, record.synonyms, record.value), headers)

    def _header(self, name: str, value: bytes | None) -> bytes | None:
        text = self._mask.header_text(name)
        return value if value is None or text is None else text.encode()


def record_mask(mask: TopicMask) -> RuleMask | None:
    """Return a function that masks a topic's records for SQL, or None if nothing in the topic is masked."""
    return RuleMask(mask) if mask else None
