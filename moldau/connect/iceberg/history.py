"""Decides which snapshots of a table may expire, and finds gaps in its history. Nothing here does I/O.

A snapshot expires only together with its remaining ancestors. Otherwise they would no longer be ancestors of the
current snapshot. Iceberg's Java library before 1.10 takes such snapshots for rolled back, and deletes the data files
that they added. Other writers also search the ancestors for their offsets.

A snapshot's summary names the connector that wrote it. The table property `moldau.retention.ms.CONNECTOR` has that
connector's retention, so that sinks whose snapshots alternate do not block each other's expiry.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping
from typing import NamedTuple

from pyiceberg.table.metadata import TableMetadata
from pyiceberg.table.refs import MAIN_BRANCH, SnapshotRefType
from pyiceberg.table.snapshots import Snapshot

WRITER = "moldau.connector"  # the entry of a snapshot's summary that names the connector


class Expiry(NamedTuple):
    """The snapshots that may expire now. `obstacle` describes a snapshot that keeps overdue ones from expiring."""

    snapshots: list[Snapshot]
    obstacle: str


def retention_property(connector: str) -> str:
    """Return the name of the table property that has a connector's retention."""
    return f"moldau.retention.ms.{connector}"


def plan_expiry(metadata: TableMetadata, now_ms: int) -> Expiry:
    """Follow the history from its oldest snapshots, up to the first ones that must stay."""
    refs = {ref.snapshot_id: name for name, ref in metadata.refs.items()}
    ends_ms = {each.snapshot_id: _retention_end_ms(each, metadata.properties) for each in metadata.snapshots}
    overdue = {snapshot_id for snapshot_id, end_ms in ends_ms.items() if end_ms is not None and end_ms < now_ms}
    overdue -= refs.keys()
    children: dict[int | None, list[Snapshot]] = defaultdict(list)
    for snapshot in metadata.snapshots:
        children[snapshot.parent_snapshot_id if snapshot.parent_snapshot_id in ends_ms else None].append(snapshot)
    expired = []
    kept = []
    candidates = children[None]
    while candidates:
        snapshot = candidates.pop()
        if snapshot.snapshot_id in overdue:
            expired.append(snapshot)
            candidates += children[snapshot.snapshot_id]
        else:
            kept.append(snapshot.snapshot_id)
    waiting = overdue - {snapshot.snapshot_id for snapshot in expired}
    for snapshot_id in kept:
        if waiting.isdisjoint(_descendants(snapshot_id, children)):
            continue
        if snapshot_id in refs:
            return Expiry(expired, f"snapshot {snapshot_id}, which has the tag or branch {refs[snapshot_id]}")
        if ends_ms[snapshot_id] is None:
            return Expiry(expired, f"snapshot {snapshot_id}, which is from another tool or a sink without a retention")
    return Expiry(expired, "")


def cut_off_snapshots(metadata: TableMetadata) -> list[Snapshot]:
    """Return the snapshots that belong to no branch, and are older than the history of the main branch.

    They either precede a gap, or were rolled back or never published. The metadata does not tell which.
    """
    by_id = {snapshot.snapshot_id: snapshot for snapshot in metadata.snapshots}
    branches = {
        name: list(_ancestors(ref.snapshot_id, by_id))
        for name, ref in metadata.refs.items()
        if ref.snapshot_ref_type == SnapshotRefType.BRANCH
    }
    if not branches.get(MAIN_BRANCH):
        return []
    start_ms = branches[MAIN_BRANCH][-1].timestamp_ms
    connected = {snapshot.snapshot_id for ancestors in branches.values() for snapshot in ancestors}
    return [each for each in metadata.snapshots if each.timestamp_ms < start_ms and each.snapshot_id not in connected]


def _retention_end_ms(snapshot: Snapshot, properties: Mapping[str, str]) -> int | None:
    """Return when a snapshot's retention ends, or None if its writer has declared no retention."""
    connector = snapshot.summary[WRITER] if snapshot.summary else None
    retention_ms = properties.get(retention_property(connector), "") if connector else ""
    return snapshot.timestamp_ms + int(retention_ms) if retention_ms.isdecimal() else None


def _descendants(snapshot_id: int, children: Mapping[int | None, list[Snapshot]]) -> Iterator[int]:
    parents = [snapshot_id]
    while parents:
        found = [child.snapshot_id for child in children.get(parents.pop(), ())]
        parents += found
        yield from found


def _ancestors(snapshot_id: int | None, by_id: Mapping[int, Snapshot]) -> Iterator[Snapshot]:
    """Yield a snapshot and its ancestors. pyiceberg's `ancestors_of` would search all snapshots for each of them."""
    while snapshot_id is not None and (snapshot := by_id.get(snapshot_id)):
        yield snapshot
        snapshot_id = snapshot.parent_snapshot_id
