"""Holds the state of a task that another process runs, so that this process can take over without a restore."""

from __future__ import annotations

from collections.abc import Sequence

from moldau.streams.aggregation.partial.table_replica import TableReplica
from moldau.streams.engine.context import EngineContext
from moldau.streams.engine.keyed_replica import KeyedReplica
from moldau.streams.engine.outputs.held_rows import own_pairs
from moldau.streams.state.changelog import Changelog, Pair, Replica
from moldau.streams.state.keyed_store import KeyedStore


class StandbyStore:
    """The contents of one changelog partition. It starts empty, or with the `replica` of a revoked task."""

    def __init__(self, engine: EngineContext, log: str, partition: int, replica: Replica | None = None) -> None:
        self.replica = replica or _new_replica(engine, log, partition)
        self.replica.mark_standby(True)
        self._memory = engine.memory
        self._may_hold_rows = not engine.is_replayed(log)  # A joined table's topic may have any keys.
        self._held: KeyedStore | None = None

    def apply(self, pairs: Sequence[Pair], timestamps: Sequence[int]) -> None:
        """Apply committed records. Raise StateMismatch if they do not fit the program."""
        self.replica.apply(own_pairs(pairs, self._hold) if self._may_hold_rows else pairs, timestamps)

    def _hold(self, pairs: list[Pair]) -> None:
        self._held = self._held or KeyedStore(self._memory)
        self._held.restore(pairs)

    def hand_over(self, end: int) -> Changelog:
        """Give the stores to the task that opens the result. They must have all records before `end`."""
        self.replica.mark_standby(False)
        return Changelog(end=end, standby=self.replica, held=self._held)

    def close(self) -> None:
        self.replica.mark_standby(False)
        self.replica.close()
        if self._held is not None:
            self._held.close()


def _new_replica(engine: EngineContext, log: str, partition: int) -> Replica:
    """Return an empty replica of the kind that a changelog needs."""
    if engine.is_replayed(log):
        return engine.join_tables.new_table(log, partition)
    for table in engine.plan.tables.values():
        if table.changelog == log:
            return TableReplica(table, engine.memory)
    operator = next((plan for plan in engine.plan.operators.values() if plan.changelog == log), None)
    return KeyedReplica(operator, engine.memory)
