"""Random lives of a conditional log on a disk that fails, forgets and tears; and wrong variants of it to be caught.

A life is driven by its seed: writers that know the newest version or an old one, transactions, batches sent again,
writes that fail, records deleted, processes killed, power lost. After every step the index has to be that function of
the log which `log/versioned_batches.py` models, and no version may be there twice or missing.
"""

from __future__ import annotations

import errno
import random
from collections.abc import Sequence

from moldau.core.base.errors import Refusal
from moldau.core.log.conditional_append import index_store
from moldau.core.log.conditional_append.claims import VersionClaim
from moldau.core.log.conditional_append.version_index import VersionIndex
from moldau.core.log.config import KEY_VERSION, DirectoryConfig, LogConfig
from moldau.core.log.producer_state.state_manager import DuplicateBatch
from moldau.core.log.producer_state.transactions import build_marker
from moldau.core.protocol.batch import NO_PRODUCER, ProducerSequence
from moldau.core.replication.append.conditional_log import ConditionalLog
from tests.support.log.log_rig import LogRig
from tests.support.log.versioned_batches import TIMESTAMP, Stored, aborted, index_of, versioned_batch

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
        self.appends = 0
        self.open()

    def open(self) -> None:
        log = self.rig.log(config=CONFIG)
        self.log = log
        self.conditional = ConditionalLog(log, 1, lambda work, done: self.rig.chores.submit(work, done))
        if self.variant is not VersionIndex:
            index = self.variant()
            keeper = index_store.VersionIndexStore(log, index, lambda work, done: self.rig.chores.submit(work, done))
            keeper.load()
            self.conditional.index, self.conditional._keeper = index, keeper

    def run(self, steps: int) -> None:
        """Raises Caught."""
        kinds = [self.append] * 10 + [self.append_transactional] * 4 + [self.end] * 3 + [self.send_again] * 3
        kinds += [self.turn] * 6 + [self.fail, self.kill, self.crash, self.delete]
        for _ in range(steps):
            self.dice.choice(kinds)()
            self.check()

    def check(self) -> None:
        log, index = self.log, self.conditional.index
        self.conditional.catch_up()
        self.model = [batch for batch in self.model if batch.end <= log.end_offset]
        expected = index_of(self.model, log.start_offset)
        if index.entries() != expected:
            raise Caught(f"the index is {index.entries()}, not {expected}")
        versions: dict[str, int] = {}
        gone = aborted(self.model)
        for batch in self.model:
            for key, version in () if batch in gone else batch.claims:
                if key in versions and version not in (versions[key] + 1, 1):
                    raise Caught(f"{key} went from {versions[key]} to {version}")
                if version == 1 and key in versions and self.log.start_offset == 0:
                    raise Caught(f"{key} began twice")
                versions[key] = version

    # -- what happens

    def claims(self) -> Claims:
        """Some records, by a writer that knows the newest versions, or does not."""
        known = {key.decode(): version for key, (version, _) in self.conditional.index.entries().items()}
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
        outcome = self.conditional.append(versioned_batch(claims, id), 1)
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
        outcome = self.conditional.append(batch, 1, transactional=True)
        self.took(outcome, claims, None, producer)

    def end(self) -> None:
        producer = self.dice.choice(PRODUCERS)
        commit = self.dice.random() < 0.5
        marker = build_marker((producer, 0), 1, TIMESTAMP, commit=commit)
        outcome = self.conditional.append(marker, 1, internal=True)
        if isinstance(outcome, int):
            self.model.append(Stored(outcome, (), producer, commit))

    def send_again(self) -> None:
        """An answer was lost: the newest append of its keys must be known, and none may be there twice."""
        if not self.sent:
            return
        id, sent = self.dice.choice(list(self.sent.items())[-4:])
        offset, claims, stands = sent.offset, sent.claims, sent in self.model
        newest = self.conditional.index.entries()
        last = {key: offset + number for number, (key, _) in enumerate(claims)}
        is_newest = all(newest.get(key.encode(), (0, -1))[1] == at for key, at in last.items())
        outcome = self.conditional.append(versioned_batch(claims, id), 1)
        if isinstance(outcome, int):
            if stands and offset >= self.log.start_offset:
                raise Caught(f"{id} is there twice")
            self.took(outcome, claims, id)
        elif stands and is_newest and outcome != DuplicateBatch(offset, -1, offset + len(claims)):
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

    def reopen(self) -> None:
        self.open()

    def delete(self) -> None:
        if self.dice.random() < 0.3 and self.log.synced_offset > self.log.start_offset:
            self.rig.settle()
            self.log.advance_start_offset(self.dice.randint(self.log.start_offset, self.log.synced_offset))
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
        holders, self._holders = self._holders, {}
        try:
            return super().check_claims(claims, producer_id)
        finally:
            self._holders = holders


class SavesWhatIsNotWritten(VersionIndex):
    """Saves entries of an open transaction, and does not replay it."""

    __slots__ = ()

    def settled(self, keys):  # type: ignore[no-untyped-def]
        return [(key, self._entries[key]) for key in keys if key in self._entries]

    def replay_from(self, written_offset: int) -> int:
        return written_offset


WRONG = (Blind, NotTakenBack, WithoutIds, AbortsCount, OpenTransactionsDoNotHold, SavesWhatIsNotWritten)
