"""Loads one changelog partition of an operator, or of the results that a function has sent, into a store."""

from __future__ import annotations

from collections.abc import Sequence

from moldau.streams.aggregation.partial.internal_formats import SHAPE_KEY, TIMES_KEY
from moldau.streams.columnar.binary import count_of
from moldau.streams.dsl.plan import OperatorPlan
from moldau.streams.errors import StateMismatch
from moldau.streams.operators.factory import traits_of
from moldau.streams.state.changelog import Changelog, Pair
from moldau.streams.state.formats.shuffle_format import CHECKPOINT_KEY
from moldau.streams.state.keyed_store import KeyedStore
from moldau.streams.state.memory_budget import MemoryBudget
from moldau.streams.state.snapshot_file import LoadedSnapshot


class KeyedReplica:
    """The `Replica` of a `KeyedStore`. `operator` is None for the stored results of a function."""

    def __init__(self, operator: OperatorPlan | None, memory: MemoryBudget) -> None:
        self.store = KeyedStore(memory, packed=operator is not None and traits_of(operator.what).is_packed)
        self.checkpoint: bytes | None = None  # the operator's last checkpoint in the changelog
        self._operator = operator

    @classmethod
    def restored(cls, log: Changelog, operator: OperatorPlan | None, memory: MemoryBudget) -> KeyedReplica:
        """Return a replica that has all of a changelog."""
        replica = log.standby or cls(operator, memory)
        assert isinstance(replica, cls)
        log.read_into(replica)
        return replica

    def load_snapshot(self, saved: LoadedSnapshot) -> None:
        self.store.load_snapshot(saved)
        self.checkpoint = saved.times

    def apply(self, pairs: Sequence[Pair], _timestamps: Sequence[int]) -> None:
        last = dict(pairs)
        if self._operator is not None and (SHAPE_KEY in last or TIMES_KEY in last):
            what = self._operator.what
            raise StateMismatch(what.name, f"it holds partial aggregates, and the program needs {what.shape}")
        if CHECKPOINT_KEY in last:
            self.checkpoint = last[CHECKPOINT_KEY]
            pairs = [pair for pair in pairs if pair[0] != CHECKPOINT_KEY]
        self.store.restore(pairs)

    def prepare(self) -> None:
        """Do nothing. The store is ready after each batch."""

    def if_committed(self) -> KeyedReplica | None:
        """Return this replica, or None if its store has changes that the changelog lacks. They are then lost."""
        return None if count_of(self.store.take_packed_changes()[0]) else self

    def mark_standby(self, is_standby: bool) -> None:
        self.store.mark_standby(is_standby)

    def close(self) -> None:
        self.store.close()
