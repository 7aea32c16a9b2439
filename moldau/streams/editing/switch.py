"""Replaces a stopped program's state with the rebuilt state, and corrects its outputs.

1. Mark the rebuild as unfinished in the manifest.
2. Recreate the internal topics.
3. Write the state, the declarations of the views, and the outputs.
4. Commit the new manifest and the offsets.

Nothing changes before step 1. After it, no version of the program starts until a rebuild has finished. If the switch is
interrupted, the next rebuild compares the outputs again and writes what they still lack.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable, Mapping

from msgspec.structs import replace

from moldau.streams.dsl.renumbering import Renumbering
from moldau.streams.dsl.topology import ANY_TOPIC, REGISTRY_FORMATS
from moldau.streams.editing.differences import Comparison, Progress
from moldau.streams.editing.due_results import reopened_until
from moldau.streams.editing.manifest import StoredOutput, UnfinishedRebuild, checkpoint_topic
from moldau.streams.editing.replay_results import ReplayResults
from moldau.streams.editing.scope import RebuildScope
from moldau.streams.editing.storage import ProgramStorage, Write
from moldau.streams.editing.window_revisions import WindowRevisions
from moldau.streams.state.time_progress import UNKNOWN

logger = logging.getLogger("moldau.streams.progress")


class Switch:
    """Writes the results of a rebuild. Its caller holds `ProgramStorage.exclusive`."""

    def __init__(self, comparison: Comparison, storage: ProgramStorage, scope: RebuildScope) -> None:
        self._comparison = comparison
        self._storage = storage
        self._scope = scope

    def run(self, results: ReplayResults, progress: Progress, since: Mapping[str, int | None]) -> None:
        """Store the new state, correct the outputs, and commit the offsets in `progress`.

        `since` has a stream time for each stream output. Only results from that time on are written to the output.
        `since` must be the same mapping that the last `Replay` was given.
        """
        comparison = self._comparison
        storage = self._storage
        scope = self._scope
        logger.info("rebuild: comparing the outputs")
        results.compare(storage)
        renumberings = {topic: self._compare_windows(topic, windows) for topic, windows in results.windows.items()}
        logger.info("rebuild: storing the new state")
        self._mark([step.label for step in scope.replaced], since)
        storage.replace_topics(scope.topics)
        self._write(results.state())
        storage.publish_views()  # Otherwise a sink would read the new rows with the old keys and types.
        self._write_outputs(results)
        for topic, windows in results.windows.items():
            self._revise_windows(topic, windows, renumberings[topic].first)
        # Delete the checkpoint before finishing. Otherwise a later rebuild could resume from it.
        storage.delete_topic(checkpoint_topic(scope.graph.plan.app))
        manifest = comparison.accepted(scope.replaced, filled_outputs(comparison, scope), progress)
        manifest.partly_sent = sorted(set(manifest.partly_sent) - scope.sent)
        manifest.output_epochs = manifest.with_new_epoch(results.tables)
        manifest.renumberings |= renumberings
        storage.finish(replace(manifest, rebuilds=self._next_number), progress)

    @property
    def _next_number(self) -> int:
        return self._comparison.stored.rebuilds + 1

    def _compare_windows(self, topic: str, windows: WindowRevisions) -> Renumbering:
        """Compare an output with its replayed windows, and return how its revisions are numbered from now on."""
        written = windows.compare(self._storage)
        earlier = self._comparison.stored.renumberings.get(topic, Renumbering(0, UNKNOWN))
        until = written.time if written.time == UNKNOWN else reopened_until(topic, written.time, self._comparison)
        return Renumbering(max(written.revision, earlier.first) + 1, max(until, earlier.until))

    def _mark(self, names: list[str], since: Mapping[str, int | None]) -> None:
        """Mark these steps as being rebuilt. The stored mark keeps the program from starting until the rebuild ends."""
        stored = replace(self._comparison.stored, direct_views=self._comparison.current.direct_views)
        earlier = stored.unfinished or UnfinishedRebuild([], [], {})
        outputs = sorted({*earlier.outputs, *self._scope.table_outputs, *self._scope.stream_outputs})
        unfinished = UnfinishedRebuild(sorted({*earlier.stages, *names}), outputs, {**earlier.since, **since})
        # List the new topics as retired for now. `moldau streams reset` deletes retired topics, so it can clean them up
        # even if the rebuild never finishes.
        retired = sorted({*stored.retired, *self._scope.topics} - stored.topics)
        self._storage.save(replace(stored, unfinished=unfinished, retired=retired, rebuilds=self._next_number))

    def _write_outputs(self, results: ReplayResults) -> None:
        """Write tombstones and changed rows to the table outputs, and missing results to the stream outputs."""
        for topic in sorted(results.tables):
            # Tombstones go first: an old and a new key, such as 21 and 21.0, may be the same row for a consumer.
            gone = 0
            if not (problem := self._why_not_deleted(topic, results)):
                gone = self._write(results.gone_rows(topic))
            elif others := sum(1 for _ in results.gone_rows(topic)):
                logger.warning("%s keeps %d keys that its table does not have, because %s", topic, others, problem)
            if others := sum(1 for _ in results.gone_rows(topic, own=False)):
                logger.warning("%s keeps %d keys that other producers have written", topic, others)
            changed = self._write(results.changed_rows(topic))
            logger.info("rebuild: correcting %s: rows %d, tombstones %d", topic, changed, gone)
            partitions = self._storage.extent(topic).partitions
            if gone and len(partitions) > 1 and results.has_new_keys(topic):
                logger.warning(
                    "the rebuild deleted some keys of %s and added others. A consumer may treat an old and a new key "
                    "as equal, as a database does with 21 and 21.0. The old key's tombstone could then delete the "
                    "new row. If your edit changed the type or spelling of keys, write the table to a new topic",
                    topic,
                )
        for topic in sorted(results.streams):
            logger.info("rebuild: %s gets %d results that were due", topic, self._write(results.due_results(topic)))

    def _revise_windows(self, topic: str, windows: WindowRevisions, number: int) -> None:
        """Retract an output's outdated windows, and write the new ones as revisions with this number."""
        # All retractions go first, because an old and a new result may be the same row for a consumer.
        retracted = self._write(windows.retractions())
        revised = self._write(windows.revisions(number))
        logger.info("rebuild: correcting %s: retractions %d, revisions %d", topic, retracted, revised)
        is_placed_by_key = topic not in self._scope.graph.plan.ordered_outputs
        if is_placed_by_key and windows.has_other_keys():
            logger.warning(
                "the revised windows in %s have other keys than the old ones. A sink that upserts may stop, or get a "
                "retraction last and delete a current row. If a sink reads this topic, write to a new topic, and give "
                "the sink a new table",
                topic,
            )

    def _why_not_deleted(self, topic: str, results: ReplayResults) -> str:
        """Return why an output's obsolete keys must not get tombstones, or "" if they may."""
        output = topic if topic in self._scope.graph.sinks else ANY_TOPIC
        if self._scope.graph.stream_sinks(output):
            return "streams write to the topic too"
        formats = {getattr(sink.what, "key_format", None) for sink in self._scope.graph.table_sinks(output)}
        if formats.intersection(REGISTRY_FORMATS) and results.has_other_key_schemas(topic):
            return "the key schema has changed, so their tombstones might delete current rows. Use a new topic"
        known = self._comparison.stored.outputs
        if known.get(topic, known.get(ANY_TOPIC, StoredOutput())).meaning is None:
            return "this program has not written a table to the topic before"
        return ""

    def _write(self, records: Iterable[Write]) -> int:
        """Write the records and return their number."""
        written = 0
        for record in records:
            self._storage.write(record)
            written += 1
        return written


def filled_outputs(comparison: Comparison, scope: RebuildScope) -> set[str]:
    """Return the output topics that, after the rebuild, will hold the new program's complete results."""
    return scope.table_outputs | (scope.stream_outputs & comparison.unfilled_streams)
