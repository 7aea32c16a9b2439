"""The keys of results that may have windows."""

import json


def group_of(key: bytes) -> str | None:
    """Return the text by which a result was grouped, without its window."""
    if not key.startswith(b"["):
        return key.decode()
    group, _bound = json.loads(key)
    return group
