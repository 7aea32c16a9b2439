"""After a rebuild, a table's output gets tombstones for the keys that are gone, and then the rows that differ.

They have the present time, and rows from a stored table have no headers. The rebuild finds the old keys in the topic,
so no other transactional producer may write to it. If a stream of the program does, the rebuild warns and deletes
nothing.

The output of a stream or window keeps its results. It gets those that were still due, unless it has one with the same
key and timestamp. A new output of a rebuilt step gets all results.

Implementation:

Holds what a replay writes, within the memory budget, and finds what the outputs lack of it.

Each key starts with its kind and a topic:

    "s" + partition + key        a changelog's last value
    "t" + key                    a table's last records, and the number of their commit
    "o" + key                    the values with which that key ends in the output topic
    "p" + partition + key        empty: that partition of the output topic has a row for the key
    "r" + number                 a stream's result
    "i" + checksum + number      empty: finds that result for its retraction
    "n" + timestamp + key        how many of those results the output topic has already
"""

from __future__ import annotations

from collections.abc import Iterator
from hashlib import sha256
from itertools import count

from msgspec.msgpack import decode, encode

from moldau.serialization.wire_format import ID_BYTES
from moldau.streams.aggregation.partial.result_headers import EARLY
from moldau.streams.columnar.headers import unpack_headers
from moldau.streams.columnar.keys import partitions_of
from moldau.streams.editing.program_graph import ANY_TOPIC, state_topic
from moldau.streams.editing.scope import RebuildScope
from moldau.streams.editing.storage import Chunk, ProgramStorage, whole_topic
from moldau.streams.engine.error_handling import Headers
from moldau.streams.engine.sink_writer import RETRACTION
from moldau.streams.state.keyed_store import KeyedStore, key_time, prefix_end, time_key
from moldau.streams.state.memory_budget import MemoryBudget

_STATE, _TABLE, _OUTPUT, _RESULT, _COUNT, _INDEX, _PLACED = b"s", b"t", b"o", b"r", b"n", b"i", b"p"
((_EARLY, _),) = unpack_headers(EARLY)

# The arguments of `ProgramStorage.write`.
Write = tuple[str, bytes | None, bytes | None, int | None, int, Headers | None]


class ReplayResults:
    """`tables` and `streams` are the output topics, including those that routes have chosen."""

    def __init__(self, scope: RebuildScope, memory: MemoryBudget) -> None:
        graph, plan = scope.graph, scope.graph.plan
        self._memory = memory
        self._store = KeyedStore(memory, logged=False)
        self._changelogs = {state_topic(graph.stages[step]) for step in scope.replaced} - {""}
        self._declared = {*plan.internal_topics, *plan.dead_letters, *plan.outputs}
        self._scope = scope
        self._exploded = {
            topic for topic in scope.table_outputs if not all(sink.is_table for sink in graph.table_sinks(topic))
        }
        self.tables = scope.table_outputs - {ANY_TOPIC}
        self.streams: set[str] = set()
        self._commits = 0
        self._numbers = count()

    def end_commit(self) -> None:
        self._commits += 1

    def add(
        self, topic: str, key: bytes | None, value: bytes | None, time: int, partition: int, headers: Headers | None
    ) -> None:
        """Dead letters, and the records of the steps that are kept, are discarded."""
        store, output = self._store, topic if topic in self._declared else ANY_TOPIC
        if topic in self._changelogs:
            store.put_or_delete(_prefix(_STATE, topic) + time_key(partition) + (key or b""), value)
        elif output in self._scope.table_outputs and key is not None:
            self.tables.add(topic)
            stored_key, records = _prefix(_TABLE, topic) + key, []
            if output in self._exploded and (known := store.get(stored_key)) and decode(known)[0] == self._commits:
                records = decode(known)[1]
            entry = None if value is None else encode((self._commits, [*records, (value, headers)]))
            store.put_or_delete(stored_key, entry)
        elif output in self._scope.stream_outputs and _EARLY not in dict(headers or ()):
            self.streams.add(topic)
            self._add_result(topic, key, value, time, partition, headers)

    def compare(self, storage: ProgramStorage) -> None:
        """Read the output topics."""
        for topic in sorted(self.tables | self.streams):
            partitions = whole_topic(storage, topic)
            for chunk in storage.read(partitions, transactional=True):
                if topic in self.tables:
                    self._note_rows(topic, chunk, len(partitions))
                else:
                    self._note_results(topic, chunk)
                self._memory.committed()
                self._memory.enforce()

    def state(self) -> Iterator[Write]:
        for topic in sorted(self._changelogs):
            for key, value in self._entries(_STATE, topic):
                yield topic, key[8:], value, None, key_time(key), None

    def changed_rows(self, topic: str) -> Iterator[Write]:
        """They get the present time, because retention would delete them with an old one."""
        for key, entry in self._entries(_TABLE, topic):
            _, records = decode(entry)
            if self._store.get(_prefix(_OUTPUT, topic) + key) != encode([value for value, _ in records]):
                for value, headers in records:
                    yield topic, key, value, None, -1, headers and list(map(tuple, headers))

    def gone_rows(self, topic: str) -> Iterator[Write]:
        """Each goes to the partition that has the row, which added partitions may have left behind."""
        for entry, _ in self._entries(_PLACED, topic):
            if self._store.get(_prefix(_TABLE, topic) + entry[8:]) is None:
                yield topic, entry[8:], None, None, key_time(entry), None

    def has_new_keys(self, topic: str) -> bool:
        """Whether the table has a key that its output lacks."""
        return any(self._store.get(_prefix(_OUTPUT, topic) + key) is None for key, _ in self._entries(_TABLE, topic))

    def has_other_key_schemas(self, topic: str) -> bool:
        """Whether a key that is gone starts with another schema id than the table's keys."""
        current = next((key[:ID_BYTES] for key, _ in self._entries(_TABLE, topic)), b"")
        return any(not (key or b"").startswith(current) for _, key, *_ in self.gone_rows(topic))

    def due_results(self, topic: str) -> Iterator[Write]:
        """The edit may have changed a result's value, so its key and timestamp identify it."""
        for _, entry in self._entries(_RESULT, topic):
            key, value, time, partition, headers = decode(entry)
            if written := decode(self._store.get(count_key := _count_key(topic, key, time)) or b""):
                self._store.put(count_key, encode(written - 1))
            else:
                yield topic, key, value, time, partition, headers and list(map(tuple, headers))

    def _add_result(
        self, topic: str, key: bytes | None, value: bytes | None, time: int, partition: int, headers: Headers | None
    ) -> None:
        """A retraction cancels its result, because the replay's order decides which results are only temporary."""
        store, index = self._store, _prefix(_INDEX, topic) + sha256(encode((key, value, time))).digest()
        if RETRACTION not in dict(headers or ()):
            number = time_key(next(self._numbers))
            store.put(_prefix(_RESULT, topic) + number, encode((key, value, time, partition, headers)))
            store.put(index + number, b"")
            store.put(_count_key(topic, key, time), encode(0))
        elif earlier := next(store.range(index, prefix_end(index)), None):
            store.delete(earlier[0])
            store.delete(_prefix(_RESULT, topic) + earlier[0].removeprefix(index))

    def _note_rows(self, topic: str, chunk: Chunk, partitions: int) -> None:
        store, is_exploded = self._store, (topic if topic in self._declared else ANY_TOPIC) in self._exploded
        keys, placed = chunk.records.keys, _prefix(_PLACED, topic) + time_key(chunk.place[1])
        homes = partitions_of(keys.fill_null(b""), partitions).tolist() if len(keys) else []
        for key, value, home in zip(keys.to_list(), chunk.records.values, homes, strict=True):
            if key is not None:
                store.put_or_delete(placed + key, None if value is None else b"")
            if key is None or home != chunk.place[1]:
                continue
            stored_key, values = _prefix(_OUTPUT, topic) + key, [value]
            if is_exploded and (known := store.get(stored_key)) and (new := store.get(_prefix(_TABLE, topic) + key)):
                values = [*decode(known), value][-len(decode(new)[1]) :]
            store.put_or_delete(stored_key, None if value is None else encode(values))

    def _note_results(self, topic: str, chunk: Chunk) -> None:
        for key, time, sign in final_results(chunk):
            if written := self._store.get(count_key := _count_key(topic, key, time)):
                self._store.put(count_key, encode(max(0, decode(written) + sign)))

    def _entries(self, kind: bytes, topic: str) -> Iterator[tuple[bytes, bytes]]:
        prefix = _prefix(kind, topic)
        return ((key[len(prefix) :], value) for key, value in self._store.range(prefix, prefix_end(prefix)))


def final_results(chunk: Chunk) -> Iterator[tuple[bytes | None, int, int]]:
    """The key and the timestamp of each record that is no early result, with -1 for a retraction and else 1."""
    records = chunk.records
    cells = [None] * len(records) if records.headers is None else records.headers.to_list()
    rows = zip(records.keys.to_list(), records.timestamps.tolist(), cells, strict=True)
    for key, time, cell in rows:
        if _EARLY not in (headers := {} if cell is None else dict(unpack_headers(cell))):
            yield key, time, -1 if RETRACTION in headers else 1


def _prefix(kind: bytes, topic: str) -> bytes:
    return kind + topic.encode() + b"\0"


def _count_key(topic: str, key: bytes | None, time: int) -> bytes:
    return _prefix(_COUNT, topic) + time_key(time) + (key or b"")
