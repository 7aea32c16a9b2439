"""Formats the status of a mirror for `moldau mirror`."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from moldau.cli.common.output import table
from moldau.client.grouping import grouped
from moldau.core.base.errors import some_of
from moldau.core.protocol.mirrors import (
    MIRRORING,
    ORPHANED,
    STOPPED,
)

_LAG_COLUMNS = ("state", "lag", "lag_seconds")


def status_lines(document: dict[str, Any], *, all_partitions: bool) -> Iterator[str]:
    """Yield a mirror's status as text. Without `all_partitions`, only stopped partitions are listed."""
    tenant = f" into tenant {document['tenant']}" if document["tenant"] else ""
    state = document["state"] + (" by force" if document["forced"] else "")
    if document["state"] == MIRRORING:
        state += ", healthy" if document["healthy"] else ", NOT healthy"
    yield f"Mirror {document['name']} from {document['source']}{tenant}: {state}"
    if document["topics"]:
        yield from table(("topic", "partitions", *_LAG_COLUMNS), document["topics"])
    partitions = [row for row in document["partitions"] if all_partitions or row["state"] == STOPPED]
    if partitions:
        yield from ("", *table(("topic", "partition", "copied_offset", "source_offset", *_LAG_COLUMNS), partitions))
    orphaned = {row["topic"] for row in document["topics"] if row["state"] == ORPHANED}
    if deleted := sorted(orphaned.difference(document["conflicts"])):
        yield f"Deleted at the source, and kept here until `moldau topic delete`: {some_of(deleted)}"
    yield from (f"Note: {note}" for note in document["notes"])
    for step, rows in grouped((row["next_step"], row) for row in document["problems"]).items():
        for row in rows:
            yield f"Problem: {row['problem']}" + (f" ({some_of(row['partitions'])})" if row["partitions"] else "")
        if step:
            yield f"  Next: {step}"
