"""Several lives of two log directories: producers, transactions, retention, compaction, altered settings, restarts.

Lives here: what a seed makes of the directories of `simulation/partition_simulation.py`, and what a consumer of
committed records must read then: each record of the model, or of a compacted topic the newest one of each key. Only
what is not committed is cut, as by a follower.
"""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from typing import Any

from moldau.core.base.errors import Refusal
from moldau.core.log.cleaner.transaction_metadata import ABORT, COMMIT, marker_type
from moldau.core.log.config import PAGE_CACHE, SYNCED, LogConfig
from moldau.core.log.partition_log import PartitionLog
from moldau.core.log.producer_state.state_manager import DuplicateBatch
from moldau.core.log.producer_state.transactions import build_marker
from moldau.core.log.read_committed import collect_aborted_transactions
from moldau.core.log.segments.log_segment import FileSlice
from moldau.core.protocol.batch import (
    HEADER_SIZE,
    NO_PRODUCER,
    ProducerSequence,
    Record,
    RecordBatch,
    build_batch,
    read_batches,
)
from tests.support.log.log_rig import Heard
from tests.support.simulation import partition_simulation

SMALL: dict[str, Any] = {**partition_simulation.SMALL, "delete_retention_ms": 300}
COMPACT = ("compact",)
BOTH = ("compact", "delete")
CONFIGS = (
    LogConfig(durability=SYNCED, **SMALL),
    LogConfig(durability=PAGE_CACHE, **SMALL),
    LogConfig(durability=SYNCED, cleanup_policy=COMPACT, **SMALL),
    LogConfig(durability=PAGE_CACHE, cleanup_policy=COMPACT, **SMALL),
    LogConfig(durability=SYNCED, cleanup_policy=BOTH, retention_bytes=2500, **SMALL),
    LogConfig(durability=SYNCED, retention_bytes=1500, **SMALL),
    LogConfig(durability=SYNCED, retention_ms=700, **SMALL),
)
SEGMENT_BYTES = (600, 600, 1200, 2000)
TRANSACTIONAL_FROM = 1 << 20  # ids of transactional producers

# Offset, key, value.
Read = tuple[int, bytes | None, bytes | None]


@dataclass
class Sent:
    """One batch that was appended. `marker`: of a transaction's end."""

    base: int
    last: int
    producer: ProducerSequence
    transactional: bool
    marker: int | None
    records: list[Record]
    content: bytes


@dataclass
class Life:
    """One partition. `committed`: what no cut takes back."""

    id: bytes
    log: PartitionLog
    sent: list[Sent] = field(default_factory=list)
    committed: int = 0
    compacted: bool = False  # at any time

    @property
    def end(self) -> int:
        return self.sent[-1].last + 1 if self.sent else 0

    def open_transactions(self) -> dict[int, int]:
        """Where each began, by producer."""
        found: dict[int, int] = {}
        for each in self.sent:
            if each.marker is not None:
                found.pop(each.producer.id, None)
            elif each.transactional:
                found.setdefault(each.producer.id, each.base)
        return found

    def readable(self, upto: int) -> list[Read]:
        """The records below `upto` that were not aborted."""
        pending: dict[int, list[Sent]] = {}
        aborted: set[int] = set()
        for each in self.sent:
            if each.marker is not None:
                ended = pending.pop(each.producer.id, [])
                aborted |= {batch.base for batch in ended} if each.marker == ABORT else set()
            elif each.transactional:
                pending.setdefault(each.producer.id, []).append(each)
        return [
            (each.base + number, record.key, record.value)
            for each in self.sent
            if each.last < upto and each.base not in aborted
            for number, record in enumerate(each.records)
        ]


class Lives(partition_simulation.Simulation):
    """See the module."""

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        self.disk.now_ms = self.clock.wall_ms()
        self.partitions: dict[str, Life] = {}
        self._producers = 0

    def live(self, turns: int) -> None:
        """So many turns, then perhaps a look at everything, and a restart of some kind."""
        with self._locks():
            self.among.on_free_turn = self._act
            self.among.extra = self._process.run_one
            for topic in ("one", "other", "third"):
                if topic not in self.partitions:
                    self._make(topic)
            self.among.rate = 0.15
            for _ in range(turns):
                self.among.turn()
            self.among.rate = 0.0
            way = self.dice.choice(("at once", "settled", "settled", "orderly"))
            if way != "at once":
                self._settle()
                self._check_all()
        if way == "orderly":
            self._shut_down()
        self._start_again(orderly=way == "orderly", power=self.dice.random() < 0.5)
        self._check_all()

    # What happens.

    def _act(self) -> None:
        self.dice.choice(
            (
                *(self._send,) * 14,
                *(self._end_transaction,) * 2,
                *(self._commit,) * 4,
                *(self._tick,) * 3,
                *(self._send_again,) * 2,
                self._remove,
                self._shorten,
                self._delete_records,
                self._change_place,
                self._checkpoint,
                self._alter,
            )
        )()

    def _one(self) -> Life:
        return self.dice.choice(list(self.partitions.values()))

    def _make(self, topic: str) -> None:
        id = self._unique(16)
        config = self.dice.choice(CONFIGS)
        log = self.directories.create_log(topic, 0, id, config, b"")
        Heard(log)
        log.replica.mark_replicated(0)
        self.partitions[topic] = Life(id, log, compacted=config.compacted)

    def _remove(self) -> None:
        """The others live on, and go through more."""
        if "third" in self.partitions:
            self.directories.delete_log("third", 0)
            self._make("third")

    def _send(self) -> None:
        life = self._one()
        for _ in range(self.dice.randrange(1, 4)):
            self._send_one(life)

    def _send_one(self, life: Life) -> None:
        first = self.dice.choice((-1, -1, 0, TRANSACTIONAL_FROM))
        producer = NO_PRODUCER if first < 0 else self._producer(life, first)
        transactional = first == TRANSACTIONAL_FROM
        records = [self._record(number) for number in range(self.dice.randrange(1, 3))]
        codec = self.dice.choice(("none", "none", "gzip"))
        batch = build_batch(records, producer=producer, transactional=transactional, compression=codec)
        self._append_to(
            life,
            batch,
            Sent(
                base=0,
                last=len(records) - 1,
                producer=producer,
                transactional=transactional,
                marker=None,
                records=records,
                content=batch,
            ),
        )

    def _record(self, number: int) -> Record:
        self._values += 1
        value = b"%d" % self._values + b"." * self.dice.randrange(90)
        key = b"key-%d" % self.dice.randrange(partition_simulation.KEYS)
        return Record(number, self.clock.wall_ms(), key, None if self.dice.random() < 0.2 else value)

    def _producer(self, life: Life, first: int) -> ProducerSequence:
        """One that the partition knows, with its next sequence, or a new one."""
        known = {
            each.producer.id: each.producer.sequence + len(each.records)
            for each in life.sent
            if each.marker is None and first <= each.producer.id < first + TRANSACTIONAL_FROM
        }
        if known and self.dice.random() < 0.8:
            id = self.dice.choice(list(known))
            return ProducerSequence(id, 0, known[id])
        self._producers += 1
        return ProducerSequence(first + self._producers, 0, 0)

    def _append_to(self, life: Life, batch: bytes, sent: Sent) -> None:
        marker = sent.marker is not None
        offset = life.log.append(batch, 0, internal=marker, transactional=sent.transactional)
        assert offset == life.end, (offset, life.end, sent.producer)
        life.sent.append(replace(sent, base=offset, last=offset + sent.last))

    def _send_again(self) -> None:
        """What a producer sent last, as if its answer was lost."""
        life = self._one()
        newest = {each.producer.id: each for each in life.sent if each.producer.id >= 0 and each.marker is None}
        again = [each for each in newest.values() if each.base >= life.log.start_offset and not each.transactional]
        if again and not life.compacted:
            sent = self.dice.choice(again)
            found = life.log.append(sent.content, 0)
            assert isinstance(found, DuplicateBatch), found
            assert found.base_offset == sent.base

    def _end_transaction(self) -> None:
        life = self._one()
        running = list(life.open_transactions())
        if running:
            id = self.dice.choice(running)
            kind = self.dice.choice((ABORT, COMMIT))
            batch = build_marker((id, 0), 0, self.clock.wall_ms(), commit=kind == COMMIT)
            self._append_to(
                life,
                batch,
                Sent(
                    base=0,
                    last=0,
                    producer=ProducerSequence(id, 0, -1),
                    transactional=True,
                    marker=kind,
                    records=[],
                    content=batch,
                ),
            )

    def _commit(self) -> None:
        """The other replicas have more of it."""
        life = self._one()
        log = life.log
        written = log.synced_offset if log.durable else log.written_offset
        ends = [each.last + 1 for each in life.sent if life.committed <= each.last < written]
        if ends:
            life.committed = self.dice.choice((ends[-1], self.dice.choice(ends)))
            log.replica.mark_replicated(life.committed)

    def _alter(self) -> None:
        life = self._one()
        config = replace(self.dice.choice(CONFIGS), internal_segment_bytes=self.dice.choice(SEGMENT_BYTES))
        life.compacted = life.compacted or config.compacted
        life.log.reconfigure(config)

    def _shorten(self) -> None:
        life = self._one()
        log = life.log
        least = max(life.log.start_offset, life.committed)
        if log.writes.in_flight is None and not log.buffered_bytes and least < life.end:
            log.truncate_to(self.dice.randrange(least, life.end))
            life.sent = [each for each in life.sent if each.last < log.end_offset]

    def _delete_records(self) -> None:
        log = self._one().log
        if not log.config.compacted and log.committed_offset > log.start_offset:
            log.advance_start_offset(self.dice.randrange(log.start_offset, log.committed_offset + 1))

    def _change_place(self) -> None:
        topic = self.dice.choice(list(self.partitions))
        home = self.directories.directory_of(topic, 0)
        assert home is not None
        self.moves.begin(self.partitions[topic].log, home, self.dice.choice(self.directories.all))

    # Restarts.

    def _shut_down(self) -> None:
        ends = [directory.shut_down() for directory in self.directories.all]
        self.among.settle()
        assert all(end.value for end in ends)
        for directory in self.directories.all:
            directory.close()

    def _start_again(self, *, orderly: bool, power: bool) -> None:
        self.among.workers.clear()
        self.among.calls.clear()
        if power and not orderly:
            self.disk.crash(self.dice.randrange(1 << 30))
        elif not orderly:
            self.disk.kill()
        with self._locks():
            self._open()
        ids = {topic: life.id for topic, life in self.partitions.items()}
        self.directories.rename_strays(lambda log: ids.get(log.topic) == log.topic_id)
        for topic, life in list(self.partitions.items()):
            before = life.log
            log = self.directories.get(topic, 0)
            kept = before.synced_offset if before.durable else 0
            promised = kept if power and not orderly else before.written_offset
            if log is None:
                assert promised == 0, f"{topic} is gone"
                del self.partitions[topic]
                continue
            assert promised <= log.end_offset <= life.end, topic
            log.reconfigure(before.config)
            Heard(log)
            life.log = log
            life.sent = [each for each in life.sent if each.last < log.end_offset]
            life.committed = min(life.committed, log.end_offset)
            log.replica.mark_replicated(life.committed)
        self.directories.resume_moves()

    # What must be true.

    def _check_all(self) -> None:
        for directory in self.directories.all:
            assert not directory.offline, directory.problem
        for topic, life in self.partitions.items():
            log = life.log
            assert log is self.directories.get(topic, 0), f"{topic} is not where it was"
            assert log.written_offset == log.end_offset == max(life.end, log.start_offset), topic
            start = log.start_offset
            stable = max(log.producers.stable(min(life.committed, log.end_offset)), start)
            assert all(first >= stable for first in life.open_transactions().values() if first >= start), topic
            for offset in (start, self.dice.randrange(start, stable + 1)):
                expected = [each for each in life.readable(stable) if each[0] >= offset]
                found = self._consumed(log, offset, stable)
                if life.compacted:
                    assert set(found) <= set(expected), f"{topic}: aborted or unknown records"
                    found = _newest(found)
                    expected = _newest(expected)
                assert found == expected, f"{topic} from {offset} to {stable}"

    def _consumed(self, log: PartitionLog, start: int, stable: int) -> list[Read]:
        """What a consumer of committed records makes of the answers to its fetches."""
        offset = start
        found = list[Read]()
        while offset < stable:
            piece = log.read(offset, self.dice.choice((1, 300, 2000)), upto=stable, at_least_one=True)
            assert not isinstance(piece, Refusal), (offset, piece)
            if piece is None:
                break
            to_come = sorted(
                collect_aborted_transactions(log, offset, piece, stable), key=lambda each: each.first_offset
            )
            found += _committed(piece, to_come, start)
            offset = [batch.next_offset for batch in read_batches(piece.read(), cut_tail=True)][-1]
            piece.release()
        return found


def _committed(piece: FileSlice, to_come: list[Any], start: int) -> list[Read]:
    found: list[Read] = []
    aborted: set[int] = set()
    for batch in read_batches(piece.read(), cut_tail=True):
        while to_come and to_come[0].first_offset < batch.next_offset:
            aborted.add(to_come.pop(0).producer_id)
        if batch.is_control:
            if batch.count and marker_type(_content(batch)) == ABORT:
                aborted.discard(batch.producer_id)
        elif not (batch.is_transactional and batch.producer_id in aborted):
            found += [(each.offset, each.key, each.value) for each in batch.records() if each.offset >= start]
    return found


def _content(batch: RecordBatch) -> bytes:
    return bytes(batch.buffer[batch.position + HEADER_SIZE : batch.position + batch.size])


def _newest(records: list[Read]) -> list[Read]:
    """The newest record of each key that has a value."""
    newest = {key: (offset, key, value) for offset, key, value in records}
    return sorted(each for each in newest.values() if each[2] is not None)
