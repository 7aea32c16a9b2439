"""Stores what a live Debezium has produced, so that tests can compare with it and need no Java.

The `prove` tests that run Debezium write the files anew if RECORD_DEBEZIUM=1 is set. `xzcat` shows a file.
"""

from __future__ import annotations

import json
import lzma
import os
import re
import zlib
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

FOLDER = Path(__file__).parents[2] / "connect" / "debezium_recordings"
# These parts of a record depend on the time or on the place in the log.
_VARYING = re.compile(r"\b(ts_[mun]s|source.(txId|lsn|sequence|gtid|file|pos|thread)|payload.transaction.id)$")
_LONG = 2000  # longer values are stored as checksums

Topics = Mapping[str, Sequence[Mapping[str, Any]]]  # each record maps the paths of its fields to their values


def recorded(name: str) -> Any:
    return json.loads(lzma.decompress((FOLDER / f"{name}.json.xz").read_bytes()))


def record_if_asked(name: str, content: object) -> None:
    if os.environ.get("RECORD_DEBEZIUM") == "1":
        (FOLDER / f"{name}.json.xz").write_bytes(lzma.compress(json.dumps(content).encode()))


def repeatable(topics: Topics) -> Topics:
    """Return the records as JSON values that are the same in every run. Of a varying value, only the type remains."""

    def kept(topic: str, path: str, value: Any) -> Any:
        is_transaction_id = topic.endswith("transaction") and re.search(r"payload.id$", path)
        if "payload" in path and (is_transaction_id or _VARYING.search(path)) and not isinstance(value, type):
            return repr(type(value))
        if isinstance(value, str | list) and "schema" not in path and len(text := json.dumps(value)) > _LONG:
            return f"checksum {zlib.crc32(text.encode())}"
        return repr(value) if isinstance(value, type | bytes) else value

    return {
        topic: [{path: kept(topic, path, value) for path, value in record.items()} for record in records]
        for topic, records in topics.items()
    }


def assert_equal_records(ours: Topics, theirs: Topics) -> None:
    assert {topic: len(ours[topic]) for topic in ours} == {topic: len(theirs[topic]) for topic in theirs}
    differences = {
        f"{topic} {path}: we have {own.get(path, 'nothing')!r:.200}, and Debezium {other.get(path, 'nothing')!r:.200}"
        for topic in ours
        for own, other in zip(ours[topic], theirs[topic], strict=True)
        if own != other
        for path in own.keys() | other.keys()
        if own.get(path, "nothing") != other.get(path, "nothing")
        # Debezium starts first, so it has seen a commit from before our slot was created.
        and not (path.endswith(".source.sequence") and str(own.get(path)).startswith("[null,"))
    }
    assert not differences, "\n".join(sorted(differences))
