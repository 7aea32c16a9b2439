"""Says what two runs of a case must agree on, and describes their differences."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping, Sequence
from itertools import zip_longest
from typing import Any, NamedTuple

import msgspec

Place = tuple[str, int]
StoredRecord = tuple[bytes | None, bytes | None, int, int, Any]  # key, value, timestamp, partition and headers
Outcome = dict[tuple[Any, ...], list[Any]]  # the first part of a key says what kind of fact its list holds

_FINGERPRINTS = ("topics", "shape", "meaning", "logic", "used")
# An operator need not write its checkpoint in every commit, and may cut its waiting or joined rows into other chunks.
# An aggregation lists its source times in any order. The handovers show that each version can read these entries.
_SKIPPED_KEYS = (b"checkpoint", b"\xa5times", b"kq", b"kQ")
_CHUNKED_STATE = re.compile(r"-(stream_join|semi_join|sql_interval)_\d")
_SHOWN_DIFFERENCES = 5


class Stored(NamedTuple):
    """What a killed program leaves on the brokers, with the clock and the drop counts so far, as plain data."""

    topics: Mapping[str, Sequence[StoredRecord]]
    offsets: Mapping[Place, int]
    times: Mapping[Place, str]
    frontiers: Mapping[Place, Mapping[str, tuple[Any, ...]]]
    manifest: bytes
    now_ms: int
    followed_ms: int
    dropped: Mapping[str, int]


def outcome_of(drained: Stored, last: Stored, warnings: list[str]) -> Outcome:
    """Return the facts to compare. `drained` is from a time when no rows waited, and most state had not expired."""
    outcome: Outcome = {("warnings of the start",): warnings, ("dropped",): sorted(last.dropped.items())}
    for name, stage in json.loads(last.manifest)["stages"].items():
        outcome["fingerprints", name] = [stage.get(field) for field in _FINGERPRINTS]
    for topic, records in last.topics.items():
        if topic.startswith("out-"):
            outcome |= _results(topic, records)
        elif topic == "dead-letters":  # several tasks write them, in no defined order
            outcome["dead letters",] = sorted(records, key=repr)
    for topic, records in drained.topics.items():
        if topic.endswith("-changelog"):
            outcome |= _state(topic, records)
    return outcome


def _results(topic: str, records: Sequence[StoredRecord]) -> Outcome:
    """Return the sequence of results for each partition, record key and value of `k`.

    Rows with the same record key and different `k` come from different tasks, so their order is not defined. Rows
    without `k` may come from any task, and are sorted.
    """
    results: Outcome = {}
    groups: dict[bytes | None, str | None] = {}  # a tombstone belongs to the group of the row that it deletes
    for key, value, timestamp, partition, headers in records:
        if value is not None:
            groups[key] = json.loads(value)["k"]
        results.setdefault(("results", topic, partition, key, groups.get(key)), []).append((value, timestamp, headers))
    return {name: sorted(rows, key=repr) if name[-1] is None else rows for name, rows in results.items()}


def _state(topic: str, records: Sequence[StoredRecord]) -> Outcome:
    """Return the entries of a compacted changelog, without those that may differ although the state is the same."""
    if _CHUNKED_STATE.search(topic):
        return {}
    entries = {(partition, key): value for key, value, _, partition, _ in records if not key.startswith(_SKIPPED_KEYS)}
    stored = {place: _reference_part(topic, place[1], value) for place, value in entries.items() if value is not None}
    return {("state", topic, *place): [value] for place, value in stored.items()}


def _reference_part(topic: str, key: bytes, value: bytes) -> bytes:
    """Return an entry without the field that the reference lacks: the newest timestamp of a processor's key."""
    if "-processor_" in topic and key.startswith(b"ks"):
        return msgspec.msgpack.encode(msgspec.msgpack.decode(value)[:7])
    return value


def differences(expected: Outcome, actual: Outcome) -> list[str]:
    """Describe the first differing item of some of the facts that differ. Return an empty list if there is none."""
    names = [name for name in expected | actual if expected.get(name) != actual.get(name)]
    lines = []
    for name in sorted(names, key=repr)[:_SHOWN_DIFFERENCES]:
        pairs = enumerate(zip_longest(expected.get(name, ()), actual.get(name, ()), fillvalue="nothing"))
        index, (old, new) = next((index, pair) for index, pair in pairs if pair[0] != pair[1])
        lines.append(f"{name}, item {index}:\n  expected {old!r:.600}\n  actual   {new!r:.600}")
    if len(names) > _SHOWN_DIFFERENCES:
        lines.append(f"and {len(names) - _SHOWN_DIFFERENCES} more")
    return lines
