"""Filters outdated table records out of a replay.

Adding partitions to a topic can move a key to another partition. The key's record in the old partition must then not
overwrite its newer record.
"""

from __future__ import annotations

from msgspec.msgpack import decode, encode

from moldau.streams.columnar.records import RecordColumns
from moldau.streams.editing.replay_store import MOVED, ReplayStore, topic_prefix
from moldau.streams.editing.storage import Chunk
from moldau.streams.engine.repeated_rows import repeated_kinds, without


def current_records(chunk: Chunk, store: ReplayStore) -> RecordColumns:
    """Return a chunk's records, except those whose key already has a newer record in another partition.

    Each key's latest partition and timestamp are recorded in `store`.
    """
    topic, partition = chunk.place
    records = chunk.records
    prefix = topic_prefix(MOVED, topic)
    marks = repeated_kinds(records)
    outdated = []
    for index, (key, time) in enumerate(zip(records.keys.to_list(), records.timestamps.tolist(), strict=True)):
        if key is None:
            continue
        known = store.get(prefix + key)
        other, other_time = (partition, time) if known is None else decode(known)
        if other != partition and other_time > time and index not in marks:
            outdated.append(index)
        else:
            store.put(prefix + key, encode((partition, time)))
    return without(records, outdated)
