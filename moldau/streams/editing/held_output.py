"""Keeps an edit from losing the output records that an unfinished step holds; see `engine/outputs/held_rows.py`."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import closing

from moldau.core.base.errors import ConfigError
from moldau.streams.dsl.topology import ANY_TOPIC
from moldau.streams.editing.differences import Comparison
from moldau.streams.editing.scope import RebuildScope
from moldau.streams.editing.storage import ProgramStorage, whole_topic
from moldau.streams.engine.outputs.held_rows import current_row, held_pairs
from moldau.streams.state.keyed_store import KeyedStore
from moldau.streams.state.memory_budget import MemoryBudget


def check_held_output(comparison: Comparison, storage: ProgramStorage, rebuild: RebuildScope | None) -> None:
    """Raise ConfigError if an edit discards state with held records for an output that stays and is not rewritten."""
    stored = comparison.stored
    current = comparison.current
    kept = (stored.outputs.keys() & current.outputs.keys()).difference(rebuild.table_outputs if rebuild else ())
    # An output whose table is discarded has another fingerprint, so most edits need not read a changelog.
    edited = {topic for topic in kept if stored.outputs[topic].meaning not in (None, current.outputs[topic].meaning)}
    discarded = (stored.topics - current.topics).union(rebuild.topics if rebuild else ())
    changelogs = [topic for topic in discarded if topic.endswith("-changelog")]
    if not edited or not changelogs:
        return
    for changelog in sorted(storage.existing(changelogs)):
        held = _held_topics(storage, changelog, stored.output_epochs)
        if lost := [topic for topic in held if (topic if topic in stored.outputs else ANY_TOPIC) in edited]:
            raise ConfigError(
                f"the program stopped before it wrote its last results to {min(lost)}, and this edit would discard "
                f"them with {changelog}. Run the earlier version with --once first"
            )


def _held_topics(storage: ProgramStorage, changelog: str, epochs: Mapping[str, int]) -> set[str]:
    """Return the output topics for which a changelog has held records."""
    topics: set[str] = set()
    for place, offsets in whole_topic(storage, changelog).items():
        with closing(MemoryBudget()) as budget:
            store = KeyedStore(budget, logged=False)
            for chunk in storage.read({place: offsets}):
                store.restore(held_pairs(chunk.records.pairs()))
            for _, data in store.range(b""):
                topics.update(current_row(data, epochs).records)
    return topics
