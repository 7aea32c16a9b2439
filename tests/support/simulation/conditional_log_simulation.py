"""Random lives of a conditional log on a disk that fails, forgets and tears; and wrong variants of it to be caught.

A life is driven by its seed: writers that know the newest version or an old one, transactions, batches sent again,
writes that fail, records deleted or truncated, index files damaged, processes killed, power lost. After every step
the index has to be that function of the log which `log/versioned_batches.py` models, and no version may be there
twice or missing.
"""

from __future__ import annotations

import errno
import random
from collections.abc import Sequence
from unittest.mock import patch

from moldau.core.base.errors import Refusal
from moldau.core.base.executors import do_nothing
from moldau.core.log.conditional_append.claims import VersionClaim
from moldau.core.log.conditional_append.index_memory import IndexMemory
from moldau.core.log.conditional_append.stream_location import StreamLocation, VersionRange
from moldau.core.log.conditional_append.version_index import FrozenEntries, SparseBatch, VersionIndex
from moldau.core.log.config import KEY_VERSION, DirectoryConfig, LogConfig
from moldau.core.log.file_names import STREAM_RUN_PREFIX
from moldau.core.log.producer_state.state_manager import DuplicateBatch
from moldau.core.log.producer_state.transactions import build_marker
from moldau.core.protocol.batch import NO_PRODUCER, ProducerSequence
from moldau.core.replication.append import standby_versions
from moldau.core.replication.append.conditional_log import ConditionalLog
from tests.support.log.log_rig import LogRig
from tests.support.log.versioned_batches import TIMESTAMP, Stored, aborted, heads, index_of, records_of, versioned_batch

CONFIG = LogConfig(append_condition=KEY_VERSION, segment_bytes=4000, index_interval_bytes=500)
DIRECTORY = DirectoryConfig(checkpoint_bytes=3000, checkpoint_batch_bytes=0, recovery_checkpoint_bytes=6000)
KEYS = ("ann", "ben", "cho")
PRODUCERS = (7, 8)

Claims = tuple[tuple[str, int], ...]


class Caught(AssertionError):
    """A rule was broken."""


class Life:
    """See the module. `variant`: the index to live with, a wrong one perhaps."""

    def __init__(self, seed: int, variant: type[VersionIndex] = VersionIndex) -> None:
        self.dice = random.Random(seed)
        self.variant = variant
        self.rig = LogRig(DIRECTORY, CONFIG)
        self.model: list[Stored] = []
        self.sent: dict[str, Stored] = {}  # with ids: what was taken, and where
        self.sequences = dict.fromkeys(PRODUCERS, 0)
        self.appends = self.epoch = self.now_ms = 0
        self.memory = IndexMemory()
        self.open()

    def open(self) -> None:
        log = self.rig.log(config=CONFIG)
        self.log = log
        self.epoch += 1
        with patch.object(standby_versions, "VersionIndex", self.variant):
            self.conditional = ConditionalLog(log, 1, self.rig.chores.submit, memory=self.memory)
        if isinstance(self.conditional.locate(b"", limit=0), Refusal):
            self.rig.settle()

    def run(self, steps: int) -> None:
        """Raises Caught."""
        kinds = [self.append] * 10 + [self.append_transactional] * 4 + [self.end] * 3 + [self.send_again] * 3
        kinds += [self.turn] * 6 + [
            self.fail,
            self.kill,
            self.crash,
            self.delete,
            self.tick,
            self.tick,
            self.fail_index,
            self.truncate,
            self.damage,
        ]
        for _ in range(steps):
            self.dice.choice(kinds)()
            self.check()

    def check(self) -> None:
        log = self.log
        index = self.conditional.index
        self.conditional.catch_up()
        self.model = [batch for batch in self.model if batch.end <= log.end_offset]
        expected = index_of(self.model)
        if heads(index, KEYS) != expected:
            raise Caught(f"the index is {heads(index, KEYS)}, not {expected}")
        if not log.start_offset and len(index) != len(expected):
            raise Caught(f"{len(index)} keys are counted, not {len(expected)}")
        self.check_query(self.dice.choice(KEYS))
        versions: dict[str, int] = {}
        gone = aborted(self.model)
        for batch in self.model:
            for key, version in () if batch in gone else batch.claims:
                if key in versions and version != versions[key] + 1:
                    raise Caught(f"{key} went from {versions[key]} to {version}")
                versions[key] = version

    def check_query(self, key: str) -> None:
        dice = self.dice
        start = self.log.start_offset
        records = records_of(self.model, key)
        last = {batch: (version, offset) for version, offset, batch in records if offset >= start}
        kept = [each for each in records if each[2] in last]  # a partly deleted batch counts as a whole
        version, offset = records[-1][:2] if records else (0, -1)
        after = dice.randint(0, version)
        upto = dice.choice([None, dice.randint(0, version + 1)])
        limit = dice.choice([0, 1, 3, 100])
        backwards = dice.random() < 0.5
        id = dice.choice([batch.id or "" for batch in self.model] or [""])
        wanted = [batch for at, _, batch in kept if after < at <= (version if upto is None else upto)]
        first = {batch: at for at, _, batch in reversed(kept)}
        wanted = (wanted[::-1] if backwards else wanted)[:limit]
        ranges = [VersionRange(first[batch], *last[batch]) for batch in dict.fromkeys(wanted)]
        found = next((place for batch, place in reversed(last.items()) if id and batch.id == id), None)
        result = self.conditional.locate(
            key.encode(), after=after, upto=upto, limit=limit, backwards=backwards, id=id.encode()
        )
        ended = {batch.producer_id: batch.offset for batch in self.model if batch.commit is not None}
        held = any(batch.producer_id >= 0 and batch.offset > ended.get(batch.producer_id, -1) for batch in last)
        if not isinstance(result, StreamLocation) or (
            (result.version, result.last_offset, list(result.ranges), result.found) != (version, offset, ranges, found)
            or (result.held != held and (held or not start))  # a transaction may still hold a deleted key
        ):
            raise Caught(f"{key} {after, upto, limit, backwards, id}: {result}, not {version, held, ranges, found}")

    # -- what happens

    def claims(self) -> Claims:
        """Some records, by a writer that knows the newest versions, or does not."""
        known = {key.decode(): version for key, (version, _) in heads(self.conditional.index, KEYS).items()}
        claims = []
        for _ in range(self.dice.randint(1, 3)):
            key = self.dice.choice(KEYS)
            known[key] = known.get(key, 0) + 1
            claims.append((key, known[key]))
        if self.dice.random() < 0.3:
            stale = self.dice.randint(1, 2)
            claims = [(key, max(1, version - stale)) for key, version in claims]
        return tuple(claims)

    def append(self) -> None:
        self.appends += 1
        id = f"append-{self.appends}" if self.dice.random() < 0.7 else None
        claims = self.claims()
        outcome = self.conditional.append(versioned_batch(claims, id), self.epoch)
        self.took(outcome, claims, id)

    def took(self, outcome: int | DuplicateBatch | Refusal, claims: Claims, id: str | None, producer: int = -1) -> None:
        if isinstance(outcome, DuplicateBatch):
            raise Caught("something new counts as known")
        if isinstance(outcome, int):
            self.model.append(Stored(outcome, claims, producer, id=id))
            if id is not None:
                self.sent[id] = self.model[-1]

    def append_transactional(self) -> None:
        producer = self.dice.choice(PRODUCERS)
        claims = self.claims()
        sender = ProducerSequence(producer, 0, self.sequences[producer])
        self.sequences[producer] += len(claims)  # also when it is refused: gaps are taken
        batch = versioned_batch(claims, producer=sender, transactional=True)
        outcome = self.conditional.append(batch, self.epoch, transactional=True)
        self.took(outcome, claims, None, producer)

    def end(self) -> None:
        producer = self.dice.choice(PRODUCERS)
        commit = self.dice.random() < 0.5
        marker = build_marker((producer, 0), 1, TIMESTAMP, commit=commit)
        outcome = self.conditional.append(marker, self.epoch, internal=True)
        if isinstance(outcome, int):
            self.model.append(Stored(outcome, (), producer, commit))

    def send_again(self) -> None:
        """An answer was lost: the newest append of its keys must be known, and none may be there twice."""
        if not self.sent:
            return
        id, sent = self.dice.choice(list(self.sent.items())[-4:])
        offset = sent.offset
        claims = sent.claims
        stands = sent in self.model
        newest = heads(self.conditional.index, KEYS)
        last = {key: offset + number for number, (key, _) in enumerate(claims)}
        is_newest = all(newest.get(key.encode(), (0, -1))[1] == at for key, at in last.items())
        outcome = self.conditional.append(versioned_batch(claims, id), self.epoch)
        if isinstance(outcome, int):
            if stands and offset >= self.log.start_offset:
                raise Caught(f"{id} is there twice")
            self.took(outcome, claims, id)
        elif (
            stands
            and is_newest
            and offset >= self.log.start_offset
            and outcome != DuplicateBatch(offset, -1, offset + len(claims))
        ):
            raise Caught(f"{id} is at {offset}, but the answer was {outcome}")

    def turn(self) -> None:
        self.rig.eager = self.dice.random() < 0.5
        if self.dice.random() < 0.5:
            self.rig.settle()
        else:
            self.rig.turn()
            self.dice.choice([self.rig.sync, self.rig.chores, self.rig.write]).run(1)

    def fail(self) -> None:
        """The next write finds the disk full."""
        self.append()
        self.rig.files.fail("writev", OSError(errno.ENOSPC, "full"), times=1)
        self.rig.settle()
        self.rig.files.heal()

    def kill(self) -> None:
        self.rig.kill()
        self.reopen()

    def crash(self) -> None:
        acknowledged = self.log.synced_offset
        self.rig.crash(self.dice.randrange(1 << 30))
        self.reopen()
        if self.log.end_offset < acknowledged:
            raise Caught(f"the log ends at {self.log.end_offset}; {acknowledged} was acknowledged")

    def tick(self) -> None:
        self.now_ms += 1000
        self.memory.tick(self.now_ms)

    def fail_index(self) -> None:
        """Writing a run fails at some step."""
        self.rig.files.fail(self.dice.choice(["pwrite", "rename", "open_write"]), OSError(errno.ENOSPC, "full"))
        self.rig.chores.run(3)
        self.rig.files.heal()

    def truncate(self) -> None:
        """Another leader had fewer records, and this broker leads again."""
        self.rig.settle()
        cuts = [batch.offset for batch in self.model[-6:] if batch.offset >= self.log.start_offset]
        if cuts and not self.log.start_offset:  # a rebuild forgets trimmed streams
            self.log.truncate_to(self.dice.choice(cuts))
            self.open()

    def damage(self) -> None:
        """An index file is lost or torn while the broker is down."""
        disk = self.rig.disk
        directory = self.log.directory
        names = disk.list(directory) if disk.exists(directory) else []
        runs = [name for name in names if name.startswith(STREAM_RUN_PREFIX)]
        if runs and not self.log.start_offset:
            path = f"{directory}/{self.dice.choice(runs)}"
            disk.write_file(path, disk.read_file(path)[: -self.dice.randint(1, 200)])
            self.kill()

    def reopen(self) -> None:
        self.memory = IndexMemory()
        self.open()

    def delete(self) -> None:
        if self.dice.random() < 0.3 and self.log.synced_offset > self.log.start_offset:
            self.rig.settle()
            first_open = self.log.producers.first_open()
            offset = self.dice.randint(
                self.log.start_offset, self.log.synced_offset if first_open is None else first_open
            )
            self.tick()  # ends the pause after a failed flush
            while not self.log.can_trim(offset, do_nothing):
                self.rig.settle()
            self.log.advance_start_offset(offset)
            self.rig.settle()


# -- wrong variants


class Blind(VersionIndex):
    """Takes everything."""

    __slots__ = ()

    def check_claims(self, claims: Sequence[VersionClaim], producer_id: int = NO_PRODUCER.id) -> Refusal | int | None:
        return None


class NotTakenBack(VersionIndex):
    """Forgets that a write failed."""

    __slots__ = ()

    def roll_back(self, end_offset: int) -> None:
        """Nothing."""


class WithoutIds(VersionIndex):
    """Does not know a batch that is sent again."""

    __slots__ = ()

    def _same_batch(self, claims: Sequence[VersionClaim]) -> int | None:
        return None


class AbortsCount(VersionIndex):
    """Keeps what an aborted transaction wrote."""

    __slots__ = ()

    def end(self, producer_id: int, offset: int, *, commit: bool) -> None:
        super().end(producer_id, offset, commit=True)


class OpenTransactionsDoNotHold(VersionIndex):
    """Builds upon versions that may never be."""

    __slots__ = ()

    def check_claims(self, claims: Sequence[VersionClaim], producer_id: int = NO_PRODUCER.id) -> Refusal | int | None:
        holders = self._holders
        self._holders = {}
        try:
            return super().check_claims(claims, producer_id)
        finally:
            self._holders = holders


class ForgetsOpenTransactions(VersionIndex):
    """Does not replay a transaction that was open when a run was written."""

    __slots__ = ()

    def freeze(self) -> FrozenEntries:
        return super().freeze()._replace(transactions={})


class StoresWhatIsNotWritten(VersionIndex):
    """Takes every batch for settled."""

    __slots__ = ()

    def take(
        self,
        claims: Sequence[VersionClaim],
        base_offset: int,
        producer_id: int = NO_PRODUCER.id,
        sparse: SparseBatch | None = None,
    ) -> None:
        super().take(claims, base_offset, producer_id, sparse)
        self.settle(base_offset + 1)


WRONG = (
    Blind,
    NotTakenBack,
    WithoutIds,
    AbortsCount,
    OpenTransactionsDoNotHold,
    ForgetsOpenTransactions,
    StoresWhatIsNotWritten,
)
