"""Applies masking rules to records before SQL sees them, as on a topic's page. A rule also follows renames."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from itertools import product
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
        key = _masked(record.key, mask.key, record.synonyms)
        return DecodedRecord(key, _masked(record.value, mask.value, record.synonyms), headers)

    return masked if mask else None


def _masked(value: Any, rules: Sequence[FieldMask], synonyms: Mapping[str, frozenset[str]]) -> Any:
    if value is None or not rules:
        return value
    for rule in rules:
        if rule.whole:
            return rule.text
    if not isinstance(value, dict | list):
        return UNDECODED
    try:
        for rule in rules:
            paths = (path for field in rule.fields for path in product(*(synonyms.get(name, [name]) for name in field)))
            value = mask_fields(value, (*paths, *OPAQUE_FIELDS), rule.text)
    except RecursionError:
        return UNDECODED
    return value
