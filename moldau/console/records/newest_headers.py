"""Reads the headers of a topic's newest records, with the permissions of the logged-in user."""

from __future__ import annotations

import time
from collections.abc import Iterator

from moldau.client.errors import UNKNOWN_TOPIC, Unreachable, suppress_codes
from moldau.client.model import EARLIEST, LATEST
from moldau.console.page import PageContext
from moldau.console.records.record_query import bulk_reader
from moldau.console.services import TIMEOUT_S
from moldau.core.base.errors import ErrorCode, KafkaError

_OFFSETS = 10  # One offset is not enough, because a partition may end with transaction markers.


def newest_headers(context: PageContext, topic: str) -> Iterator[tuple[str, bytes]]:
    """Yield the headers of the last records of each partition. Raise MoldauError if a broker does not respond.

    Yield nothing if the topic does not exist, or if the user may not read it.
    """
    deadline_s = time.monotonic() + TIMEOUT_S
    unreadable = (*UNKNOWN_TOPIC, ErrorCode.TOPIC_AUTHORIZATION_FAILED)
    with suppress_codes(KafkaError, *unreadable), bulk_reader(context, read_committed=False) as reader:
        keys = [(topic, partition) for partition in range(reader.partitions(topic))]
        starts = reader.offsets(keys, EARLIEST)
        ends = reader.offsets(keys, LATEST)
        reader.seek(positions := {key: max(starts[key], ends[key] - _OFFSETS) for key in keys})
        while any(positions[key] < ends[key] for key in keys):
            if time.monotonic() > deadline_s:
                raise Unreachable(f"{topic} cannot be read. {reader.problem}")
            for part in reader.read(TIMEOUT_S):
                positions[topic, part.partition] = part.next_position
                yield from ((name, bytes(data or b"")) for record in part.records() for name, data in record.headers)
