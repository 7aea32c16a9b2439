"""Finds the values in a processor's changelog that its edited state class would lose."""

from __future__ import annotations

from contextlib import closing

from moldau.streams.dsl.plan import OperatorPlan
from moldau.streams.editing.storage import ProgramStorage, whole_topic
from moldau.streams.operators.processor import processor_states
from moldau.streams.state.keyed_store import KeyedStore
from moldau.streams.state.memory_budget import MemoryBudget


def lost_fields(processor: OperatorPlan, storage: ProgramStorage) -> list[str]:
    """Return `ProcessorStates.lost_fields` of all partitions. Raise InvalidState if a state cannot be read at all."""
    lost: set[str] = set()
    for place, offsets in whole_topic(storage, processor.changelog).items():
        with closing(MemoryBudget()) as budget:
            store = KeyedStore(budget, logged=False)
            states = processor_states(processor, store)
            for chunk in storage.read({place: offsets}):
                store.restore(zip(chunk.records.keys.to_list(), chunk.records.values, strict=True))
            lost |= states.lost_fields()
    return sorted(lost)
