"""Masks a log record's key if the key is a copy of a masked field (`file`, `sender` or `host`).

The records with a masked key then share one partition.
"""

from __future__ import annotations

from typing import Any

from moldau.connect.log_keys import HEADER, ORIGIN_FIELDS, log_header
from moldau.connect.transforms.base import Record, Transform


def mask_origin_key(transform: Transform, record: Record, before: dict[str, Any], after: dict[str, Any]) -> None:
    """Mask a log record's key if the key is a copy of a field, such as `host`, that was just masked.

    Such a key only says where the record came from. It is not an id, so no record is lost if all keys become the same.
    """
    key = record.key
    for name in ORIGIN_FIELDS if type(key) is str else ():
        if before.get(name) == key and type(masked := after.get(name)) is str and masked != key:
            record.key = masked
            transform.masked_keys.add(masked)
            transform.counts["keys_redacted"] += 1
            if record.headers:  # update the header too, because its checksum could reveal the original key
                record.headers = [log_header(masked) if header[0] == HEADER else header for header in record.headers]
            return
