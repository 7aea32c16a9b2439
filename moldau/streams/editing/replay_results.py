"""Collects the output of a replay, and finds out which records are missing from the output topics.

If an output topic holds a table, it needs the changed rows and tombstones for the removed keys. If an output topic
holds a stream, its existing records stay. A replayed result is added only if no existing record has the same key and
timestamp. After a forced failover to a mirror, values are compared too. The module
`window_revisions` handles the outputs whose windows are revised.

Everything is kept in the `ReplayStore`. Each key there starts with its kind and a topic:

    Key                       Value
    "t" + key                 a table's last records, and the number of their commit
    "o" + key                 the key's last values in the output topic
    "p" + partition + key     whether this program wrote the key's last record in that output partition
    "r" + number              a stream's result
    "i" + checksum + number   no value; an index through which a retraction finds its result
    "n" + timestamp + key     how many results with this timestamp and key the output topic already has
    "l" + key                 the key's last result if it must be written again; empty if it was just written
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from hashlib import sha256

from msgspec.msgpack import decode, encode

from moldau.serialization.wire_format import ID_BYTES
from moldau.streams.aggregation.partial.result_headers import EARLY
from moldau.streams.columnar.headers import unpack_headers
from moldau.streams.columnar.keys import partitions_of
from moldau.streams.dsl.topology import ANY_TOPIC
from moldau.streams.editing.program_graph import state_topic
from moldau.streams.editing.replay_store import STATE, ReplayStore, topic_prefix
from moldau.streams.editing.scope import RebuildScope
from moldau.streams.editing.storage import Chunk, ProgramStorage, Write, whole_topic
from moldau.streams.editing.window_revisions import WindowRevisions
from moldau.streams.engine.sink_writer import RETRACTION
from moldau.streams.execution.error_handling import Headers
from moldau.streams.state.keyed_store import key_time, prefix_end, time_key

_OWN = b"o"
_FOREIGN = b"f"
_TABLE = b"t"
_OUTPUT = b"o"
_RESULT = b"r"
_COUNT = b"n"
_INDEX = b"i"
_PLACED = b"p"
_LAST = b"l"
((_EARLY, _),) = unpack_headers(EARLY)


class ReplayResults:
    """Holds the state and the results of a replay, and compares the results with the output topics.

    `tables` and `streams` are the output topics. They include topics whose names were computed from the records.
    """

    def __init__(self, scope: RebuildScope, store: ReplayStore) -> None:
        """Prepare to collect the changelog records and output records of a state rebuild."""
        graph = scope.graph
        plan = scope.graph.plan
        self._store = store
        self._position = store.position
        self._changelogs = {state_topic(graph.stages[step]) for step in scope.running.intersection(graph.stages)}
        self._changelogs |= scope.sent
        self._declared = {*plan.internal_topics, *plan.dead_letters, *plan.outputs}
        self._scope = scope
        self._exploded = {
            topic for topic in scope.table_outputs if not all(sink.is_table for sink in graph.table_sinks(topic))
        }
        self._position.outputs |= scope.table_outputs - {ANY_TOPIC}
        self.windows = {topic: WindowRevisions(topic, store) for topic in scope.revised}

    @property
    def tables(self) -> set[str]:
        return {topic for topic in self._position.outputs if self._output(topic) in self._scope.table_outputs}

    @property
    def streams(self) -> set[str]:
        return self._position.outputs - self.tables

    def forget_passed(self, since: Mapping[str, int | None]) -> None:
        """Discard replayed stream results that the old version of the program has written in the meantime.

        `since` has a time for each output. An output's results are discarded if all of them are older than that time.
        """
        for topic in self.streams:
            time = since[output := self._output(topic)]
            if time is None or self._position.newest[output] < time:
                for prefix in (topic_prefix(kind, topic) for kind in (_RESULT, _INDEX, _COUNT)):
                    self._store.delete_range(prefix, prefix_end(prefix))

    def add(
        self, topic: str, key: bytes | None, value: bytes | None, time: int, partition: int, headers: Headers | None
    ) -> None:
        """Store a record that the replay has written.

        Dead letters and early results are discarded, as are the records of steps that are not being rebuilt.
        """
        store = self._store
        output = self._output(topic)
        if topic in self._changelogs:
            store.put_or_delete(topic_prefix(STATE, topic) + time_key(partition) + (key or b""), value)
        elif output in self._scope.table_outputs and key is not None:
            self._position.outputs.add(topic)
            stored_key = topic_prefix(_TABLE, topic) + key
            records = []
            known = store.get(stored_key) if output in self._exploded else None
            if known and decode(known)[0] == self._position.commits:
                records = decode(known)[1]
            entry = None if value is None else encode((self._position.commits, [*records, (value, headers)]))
            store.put_or_delete(stored_key, entry)
        elif topic in self.windows:
            self.windows[topic].add(key, value, time, partition, headers)
        elif output in self._scope.stream_outputs and _EARLY not in dict(headers or ()):
            self._position.outputs.add(topic)
            self._add_result(topic, key, value, time, partition, headers)

    def compare(self, storage: ProgramStorage) -> None:
        """Read the output topics, and record which rows and results they already have."""
        if ANY_TOPIC in self._scope.table_outputs:
            self._position.outputs |= storage.routed_topics() - self._scope.graph.sinks.keys()
        for topic in sorted(self.tables):
            partitions = len(storage.extent(topic).partitions)
            for chunk, is_own in storage.read_output(topic):
                self._note_rows(topic, chunk, partitions, _OWN if is_own else _FOREIGN)
                self._store.spill()
        for topic in sorted(self.streams):
            for chunk in storage.read(whole_topic(storage, topic), transactional=True):
                self._note_results(topic, chunk)
                self._store.spill()

    def state(self) -> Iterator[Write]:
        """Yield the records of the rebuilt changelogs."""
        for topic in sorted(self._changelogs.intersection(self._scope.topics)):
            for key, value in self._store.entries(STATE, topic):
                yield topic, key[8:], value, None, key_time(key), None

    def changed_rows(self, topic: str) -> Iterator[Write]:
        """Yield the rebuilt rows that differ from the rows in the output topic.

        They are written with the current time, because retention could delete records with old timestamps.
        """
        for key, entry in self._store.entries(_TABLE, topic):
            _, records = decode(entry)
            if self._store.get(topic_prefix(_OUTPUT, topic) + key) != encode([value for value, _ in records]):
                for value, headers in records:
                    yield topic, key, value, None, -1, headers and list(map(tuple, headers))

    def gone_rows(self, topic: str, *, own: bool = True) -> Iterator[Write]:
        """Yield tombstones for the keys that are in the output topic, but not in the rebuilt table.

        If `own` is true, include only keys whose last record is from this program. Otherwise, include only the other
        keys. Each tombstone goes to the partition that holds the row, even if the key now hashes to another partition.
        """
        for entry, writer in self._store.entries(_PLACED, topic):
            if (writer == _OWN) == own and self._store.get(topic_prefix(_TABLE, topic) + entry[8:]) is None:
                yield topic, entry[8:], None, None, key_time(entry), None

    def has_new_keys(self, topic: str) -> bool:
        """Return whether the rebuilt table has a key that its output topic lacks."""
        prefix = topic_prefix(_OUTPUT, topic)
        return any(self._store.get(prefix + key) is None for key, _ in self._store.entries(_TABLE, topic))

    def has_other_key_schemas(self, topic: str) -> bool:
        """Return whether a key to be deleted has a different schema id than the rebuilt table's keys."""
        current = next((key[:ID_BYTES] for key, _ in self._store.entries(_TABLE, topic)), b"")
        return any(not (key or b"").startswith(current) for _, key, *_ in self.gone_rows(topic))

    def due_results(self, topic: str) -> Iterator[Write]:
        """Yield the replayed stream results that the output topic does not have yet.

        The matching uses up the counts that `compare` has stored, so iterate only once.
        """
        for _, entry in self._store.entries(_RESULT, topic):
            _, key, value, time, _, _ = record = _result_record(topic, entry)
            if written := decode(self._store.get(count_key := self._count_key(topic, key, value, time or 0)) or b""):
                self._store.put(count_key, encode(written - 1))
            else:
                yield record
            # A missing result may be older than the key's last result. Write the last result again in that case, or
            # compaction would keep the older one.
            last_key = topic_prefix(_LAST, topic) + (key or b"")
            if self._scope.compares_values and key and (not written or self._store.get(last_key) is not None):
                self._store.put(last_key, entry if written else b"")
        yield from (_result_record(topic, entry) for _, entry in self._store.entries(_LAST, topic) if entry)

    def _count_key(self, topic: str, key: bytes | None, value: bytes | None, time: int) -> bytes:
        """Return the store key under which equal stream results are counted.

        The value is normally left out, because an edit may have changed it.
        """
        digest = sha256(encode(value)).digest() if self._scope.compares_values else b""
        return topic_prefix(_COUNT, topic) + time_key(time) + digest + (key or b"")

    def _add_result(
        self, topic: str, key: bytes | None, value: bytes | None, time: int, partition: int, headers: Headers | None
    ) -> None:
        """Store a stream's result. For a retraction, delete the retracted result instead.

        Retracted results are not kept, because they depend on the order in which the records were replayed.
        """
        store = self._store
        index = topic_prefix(_INDEX, topic) + sha256(encode((key, value, time))).digest()
        if RETRACTION not in dict(headers or ()):
            self._position.results += 1
            number = time_key(self._position.results)
            store.put(topic_prefix(_RESULT, topic) + number, encode((key, value, time, partition, headers)))
            store.put(index + number, b"")
            store.put(self._count_key(topic, key, value, time), encode(0))
        elif earlier := next(store.range(index, prefix_end(index)), None):
            store.delete(earlier[0])
            store.delete(topic_prefix(_RESULT, topic) + earlier[0].removeprefix(index))

    def _note_rows(self, topic: str, chunk: Chunk, partitions: int, writer: bytes) -> None:
        """Record each key's latest values and writer, from a chunk of a table's output topic."""
        store = self._store
        is_exploded = self._output(topic) in self._exploded
        keys = chunk.records.keys
        placed = topic_prefix(_PLACED, topic) + time_key(chunk.place[1])
        homes = partitions_of(keys.fill_null(b""), partitions).tolist() if len(keys) else []
        for key, value, home in zip(keys.to_list(), chunk.records.values, homes, strict=True):
            if key is not None:
                store.put_or_delete(placed + key, None if value is None else writer)
            if key is None or home != chunk.place[1]:
                continue
            stored_key = topic_prefix(_OUTPUT, topic) + key
            values = [value]
            known = store.get(stored_key) if is_exploded else None
            if known and (new := store.get(topic_prefix(_TABLE, topic) + key)):
                values = [*decode(known), value][-len(decode(new)[1]) :]
            store.put_or_delete(stored_key, None if value is None else encode(values))

    def _note_results(self, topic: str, chunk: Chunk) -> None:
        """Count the replayed results that a chunk of the output topic already contains."""
        for key, value, time, sign in final_results(chunk):
            if written := self._store.get(count_key := self._count_key(topic, key, value, time)):
                self._store.put(count_key, encode(max(0, decode(written) + sign)))

    def _output(self, topic: str) -> str:
        """Return `topic` if it is a declared output. Return ANY_TOPIC for a name that was computed from a record."""
        return topic if topic in self._declared else ANY_TOPIC


def final_results(chunk: Chunk) -> Iterator[tuple[bytes | None, bytes | None, int, int]]:
    """Yield the key, value, timestamp and sign of each record, skipping early results.

    The sign is -1 for a retraction, and 1 otherwise.
    """
    records = chunk.records
    cells = [None] * len(records) if records.headers is None else records.headers.to_list()
    rows = zip(records.keys.to_list(), records.values, records.timestamps.tolist(), cells, strict=True)
    for key, value, time, cell in rows:
        if _EARLY not in (headers := {} if cell is None else dict(unpack_headers(cell))):
            yield key, value, time, -1 if RETRACTION in headers else 1


def _result_record(topic: str, entry: bytes) -> Write:
    """Decode a stored stream result as a record to write."""
    key, value, time, partition, headers = decode(entry)
    return topic, key, value, time, partition, headers and list(map(tuple, headers))
