"""The key of a log record repeats its field `file`, `sender` or `host`.

Masking that field masks the key, so those records then share one partition. After a drop, the key stays, with a
warning. To remove both, mask the field before you drop it.
"""

from __future__ import annotations

from typing import Any

from moldau.connect.log_keys import HEADER, ORIGIN_FIELDS, log_header
from moldau.connect.transforms.base import Record, Transform


def mask_origin_key(transform: Transform, record: Record, before: dict[str, Any], after: dict[str, Any]) -> None:
    """Give the key the mask of the field that it repeats.

    Such a key is no id, so records are not lost if it becomes the same for all of them.
    """
    key = record.key
    for name in ORIGIN_FIELDS if type(key) is str else ():
        if before.get(name) == key and type(masked := after.get(name)) is str and masked != key:
            record.key = masked
            transform.masked_keys.add(masked)
            transform.counts["keys_redacted"] += 1
            if record.headers:  # a checksum would reveal an address
                record.headers = [log_header(masked) if header[0] == HEADER else header for header in record.headers]
            return
