"""Describes where a source or transform repeats data within a record, so that a mask can follow the data."""

from __future__ import annotations

from typing import NamedTuple

from moldau.core.protocol.derivations import HEADER, KEY, NESTED

# Kafka Connect and Debezium wrap rows in these fields. A mask finds a column with or without them.
ENVELOPES = ("payload", "before", "after")


class PartCopy(NamedTuple):
    """Says that a part of a record is computed from another part of the same record.

    `moldau.core.protocol.derivations` defines the names of the parts.
    """

    part: str
    source: str


def in_key(field: str) -> PartCopy:
    """Say that the key has a field of the value, including any fields inside that field."""
    return PartCopy(KEY, field + NESTED)


def in_header(header: str, field: str) -> PartCopy:
    """Say that a header has a field of the value, including any fields inside that field."""
    return PartCopy(HEADER + header, field + NESTED)
