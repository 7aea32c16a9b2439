"""The checker of transactions finds nothing in a right history, and each rule that a broker or a client breaks.

Histories come from a model of both, small and quick: clients process records in transactions, and crash at any step.
A mutant breaks one rule of the model.
"""

from __future__ import annotations

import random
from collections import defaultdict

import pytest

from tests.support.workloads.transaction_history import Attempt, History, Outcome, output_value, problems

PARTITIONS = 2
RECORDS = 60


class Model:
    """A broker and its clients. What may go wrong is a method of its own, for a mutant to replace."""

    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)
        self.inputs = {
            partition: [(offset, b"%d" % offset) for offset in range(RECORDS)] for partition in range(PARTITIONS)
        }
        self.positions = dict.fromkeys(range(PARTITIONS), 0)
        self.attempts: list[Attempt] = []
        self.log: dict[int, list[tuple[str, bytes]]] = defaultdict(list)  # all that was written, by output partition
        self.committed: set[str] = set()
        self.decided: set[str] = set()
        self.reads: list[tuple[int, int, bytes]] = []
        self.reader = dict.fromkeys(range(PARTITIONS), 0)

    # Rules

    def visible(self, attempt: str, _value: bytes) -> bool:
        return attempt in self.committed

    def last_stable(self, partition: int) -> int:
        """The first record of an open transaction, or the end."""
        log = self.log[partition]
        return next((at for at, (attempt, _) in enumerate(log) if attempt not in self.decided), len(log))

    def commit(self, name: str, ends: dict[int, int]) -> None:
        self.committed.add(name)
        self.positions.update(ends)

    def abort(self, name: str, ends: dict[int, int]) -> None:
        """Nothing of it counts."""

    def batch(self, partition: int) -> list[tuple[int, bytes]]:
        """What the client reads next."""
        at = self.positions[partition]
        return self.inputs[partition][at : at + self.random.randint(2, 6)]

    def write(self, name: str, source: int, record: tuple[int, bytes]) -> None:
        self.log[record[0] % PARTITIONS].append((name, output_value(name, source, *record)))

    # What happens

    def transaction(self) -> None:
        name = f"attempt-{len(self.attempts)}"
        source = self.random.randrange(PARTITIONS)
        batch = self.batch(source)
        if not batch:
            return
        ends = {source: batch[-1][0] + 1}
        for record in batch:
            self.write(name, source, record)
            self.read()
        outcome = self.random.choice([Outcome.COMMITTED] * 3 + [Outcome.ABORTED, Outcome.UNKNOWN])
        if outcome is Outcome.COMMITTED or (outcome is Outcome.UNKNOWN and self.random.random() < 0.5):
            self.commit(name, ends)
        else:
            self.abort(name, ends)
        self.decided.add(name)
        self.attempts.append(Attempt(name, len(batch), outcome))

    def read(self) -> None:
        """A reader with read_committed goes on in one partition."""
        partition = self.random.randrange(PARTITIONS)
        end = self.last_stable(partition)
        for at in range(self.reader[partition], end):
            attempt, value = self.log[partition][at]
            if self.visible(attempt, value):
                self.reads.append((partition, at, value))
        self.reader[partition] = max(end, self.reader[partition])

    def history(self) -> History:
        for _ in range(80):
            self.transaction()
        outputs = {
            partition: [(at, value) for at, (attempt, value) in enumerate(log) if self.visible(attempt, value)]
            for partition, log in self.log.items()
        }
        return History(self.inputs, self.attempts, outputs, self.positions, [self.reads])


class AbortedCanBeRead(Model):
    def visible(self, attempt: str, value: bytes) -> bool:
        return attempt in self.decided


class OneMarkerIsMissing(Model):
    """A transaction is committed in one partition, aborted in the other."""

    def visible(self, attempt: str, value: bytes) -> bool:
        return super().visible(attempt, value) and (attempt != "attempt-7" or int(value.split()[2]) % 2 == 0)


class CommitIsForgotten(Model):
    """Told to the client, gone with the next crash: records and position."""

    def commit(self, name: str, ends: dict[int, int]) -> None:
        if name != "attempt-9":
            super().commit(name, ends)


class PositionIsNotPartOfIt(Model):
    """The position moves whatever becomes of the transaction."""

    def abort(self, name: str, ends: dict[int, int]) -> None:
        self.positions.update(ends)


class PositionStaysBehind(Model):
    """The records are committed, the position is not; the last one of all."""

    def commit(self, name: str, ends: dict[int, int]) -> None:
        super().commit(name, {partition: end - 1 for partition, end in ends.items()})


class TwoClientsAtOnce(Model):
    """A client that was replaced goes on: nobody fenced it."""

    def commit(self, name: str, ends: dict[int, int]) -> None:
        super().commit(name, {} if name == "attempt-5" else ends)


class RetriesAreStoredTwice(Model):
    def write(self, name: str, source: int, record: tuple[int, bytes]) -> None:
        super().write(name, source, record)
        if record[0] == 11:
            super().write(name, source, record)


class OrderIsLost(Model):
    def write(self, name: str, source: int, record: tuple[int, bytes]) -> None:
        super().write(name, source, record)
        self.log[record[0] % PARTITIONS].sort(key=lambda entry: int(entry[1].split()[2]) == 20)


class OpenTransactionsAreRead(Model):
    """Readers are not held at the last stable offset: they go past what is committed later."""

    def last_stable(self, partition: int) -> int:
        return len(self.log[partition])


class OpenTransactionsAreShown(OpenTransactionsAreRead):
    """Nor are they spared what is aborted later."""

    def read(self) -> None:
        undecided = {attempt for log in self.log.values() for attempt, _ in log} - self.decided
        self.committed |= undecided
        super().read()
        self.committed -= undecided


class RecordsAreChanged(Model):
    def write(self, name: str, source: int, record: tuple[int, bytes]) -> None:
        super().write(name, source, (record[0], b"other" if record[0] == 3 else record[1]))


def kinds(model: type[Model]) -> set[str]:
    return {line.partition(":")[0] for seed in range(20) for line in problems(model(seed).history())}


def test_a_correct_history_has_no_problems() -> None:
    assert kinds(Model) == set()
    history = Model(0).history()
    assert min(history.positions.values()) == RECORDS
    assert {attempt.outcome for attempt in history.attempts} == set(Outcome)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("mutant", "kind"),
    [
        (AbortedCanBeRead, "aborted"),
        (OneMarkerIsMissing, "torn"),
        (CommitIsForgotten, "vanished"),
        (PositionIsNotPartOfIt, "lost"),
        (PositionStaysBehind, "early"),
        (TwoClientsAtOnce, "duplicated"),
        (RetriesAreStoredTwice, "duplicated"),
        (OrderIsLost, "reordered"),
        (OpenTransactionsAreRead, "skipped"),
        (OpenTransactionsAreShown, "dirty"),
        (RecordsAreChanged, "invented"),
    ],
)
def test_each_mutant_is_found(mutant: type[Model], kind: str) -> None:
    assert kind in kinds(mutant)
