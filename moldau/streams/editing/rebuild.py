"""One process does a rebuild, within the memory budget. It needs `read` on the output topics.

It waits `moldau.rebuild.wait.ms` for the other processes to stop. Those that start meanwhile wait, or stop with the
reason. An interrupted rebuild starts over. Nothing has changed until the log says "storing the new state". After that,
no version of the program starts without `--rebuild`.

Implementation:

Computes the state of edited steps again, and corrects their outputs.

    replay -> mark the manifest -> replace the topics -> write state and outputs -> manifest and offsets

Until the mark, nothing has changed. From then on no version of the program starts until a rebuild has finished, and
the next one finds what is still to be written by comparing the outputs again.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable, Mapping
from contextlib import closing

from msgspec.structs import replace

from moldau.streams.dsl.table_lookups import TableLookupNode
from moldau.streams.dsl.topology import REGISTRY_FORMATS
from moldau.streams.editing.differences import Comparison, Severity
from moldau.streams.editing.due_results import closed_windows, due_since, inexact_results, is_settled
from moldau.streams.editing.errors import HistoryMissing
from moldau.streams.editing.history import find_history
from moldau.streams.editing.manifest import StoredOutput, UnfinishedRebuild
from moldau.streams.editing.program_graph import ANY_TOPIC
from moldau.streams.editing.replay import Replay, ReplayResources
from moldau.streams.editing.replay_results import ReplayResults, Write
from moldau.streams.editing.scope import RebuildScope
from moldau.streams.editing.storage import ProgramStorage
from moldau.streams.engine.error_handling import BROKEN
from moldau.streams.engine.recent_drops import describe_drops

logger = logging.getLogger("moldau.streams.progress")


class Rebuild:
    """Covers the differences of at least `severity`."""

    def __init__(self, comparison: Comparison, storage: ProgramStorage, severity: Severity) -> None:
        self._comparison = comparison
        self._storage = storage
        self._is_settled = is_settled(comparison)
        stages = [step for step, each in comparison.stages.items() if each.severity >= severity]
        outputs = [topic for topic, each in comparison.outputs.items() if each.severity >= severity]
        self.scope = RebuildScope(comparison.graph, stages, outputs, is_settled=self._is_settled)
        try:
            find_history(comparison, self.scope, storage)
        except HistoryMissing:
            # Earlier versions are dispensable unless the results of earlier lookups are part of the new state.
            current = RebuildScope(comparison.graph, stages, outputs, is_settled=self._is_settled, has_versions=False)
            is_exact = not any(isinstance(step.what, TableLookupNode) for step in current.needing_history())
            if is_exact and current.seeds != self.scope.seeds:
                self.scope = current

    def run(self, resources: ReplayResources) -> None:
        """The caller holds `ProgramStorage.exclusive`. Raises HistoryMissing and TaskFailed before any change."""
        comparison, storage, scope = self._comparison, self._storage, self.scope
        history = find_history(comparison, scope, storage)
        storage.require_rights((scope.table_outputs | scope.stream_outputs) - {ANY_TOPIC}, scope.topics)
        since = {each: due_since(each, comparison, storage, settled=self._is_settled) for each in scope.stream_outputs}
        names = [step.label for step in scope.graph.stages if step in scope.replaced]
        filled = scope.table_outputs | (scope.stream_outputs & comparison.unfilled_streams)
        logger.info("rebuilding %s", ", ".join([*names, *(f"output {each}" for each in sorted(filled))]))
        if not scope.has_versions:
            logger.warning("a table's topic has lost its history, so older records look up the rows that it has now")
        for topic in scope.outputs_read_again():
            logger.warning(
                "the program reads its own output %s, and a rebuild does not pass through a topic: the steps after it "
                "keep the earlier results. Let them read the stream itself instead of the topic",
                topic,
            )
        with closing(Replay(scope, storage, resources, since)) as replay:
            progress = replay.run(
                history, comparison.progress, closed_windows(scope.stream_outputs, comparison, storage)
            )
            replay.engine.missing_fields.report(has_seen_all=True)
            results = replay.results
            if ANY_TOPIC in scope.table_outputs:
                results.tables |= storage.routed_topics() - scope.graph.sinks.keys()
            logger.info("rebuild: comparing the outputs")
            results.compare(storage)
            logger.info("rebuild: storing the new state")
            self._mark(names, since)
            storage.replace_topics(scope.topics)
            self._write(results.state())
            self._write_outputs(results)
            manifest = comparison.accepted(scope.replaced, filled, progress)
            storage.finish(replace(manifest, rebuilds=self._next_number), progress)
            if drops := describe_drops(+replay.engine.dropped):
                logger.warning("the rebuild dropped records, and wrote no dead letters for them: %s", drops)
                for text in {each.message for each in replay.engine.recent_drops.errors() if each.reason == BROKEN}:
                    logger.warning("%s", text)
        logger.info("the rebuild is complete")

    @property
    def _next_number(self) -> int:
        return self._comparison.stored.rebuilds + 1

    def _mark(self, names: list[str], since: Mapping[str, int | None]) -> None:
        stored = self._comparison.stored
        earlier = stored.unfinished or UnfinishedRebuild([], [], {})
        outputs = sorted({*earlier.outputs, *self.scope.table_outputs, *self.scope.stream_outputs})
        unfinished = UnfinishedRebuild(sorted({*earlier.stages, *names}), outputs, {**earlier.since, **since})
        retired = sorted({*stored.retired, *self.scope.topics} - stored.topics)  # so that a reset finds new topics
        self._storage.save(replace(stored, unfinished=unfinished, retired=retired, rebuilds=self._next_number))

    def _write_outputs(self, results: ReplayResults) -> None:
        for topic in sorted(results.tables):
            # Tombstones go first: an old and a new key, such as 21 and 21.0, may be the same row for a consumer.
            gone = 0
            if not (problem := self._why_not_deleted(topic, results)):
                gone = self._write(results.gone_rows(topic))
            elif others := sum(1 for _ in results.gone_rows(topic)):
                logger.warning("%s keeps %d keys that its table does not have, because %s", topic, others, problem)
            changed = self._write(results.changed_rows(topic))
            logger.info("rebuild: correcting %s: rows %d, tombstones %d", topic, changed, gone)
            partitions = self._storage.extent(topic).partitions
            if gone and len(partitions) > 1 and results.has_new_keys(topic):
                logger.warning(
                    "%s has lost keys and gained others, and its partitions are read in any order. If a consumer takes "
                    "an old and a new key for the same row, as a database does with 21 and 21.0, it may delete that "
                    "row. In that case, write the table to a new topic",
                    topic,
                )
            if any(each.start for each in partitions) and not self._storage.is_only_compacted(topic):
                logger.warning(
                    "retention has deleted records of %s. If one of those rows is gone now, it gets no tombstone and "
                    "stays in the topic's copies, such as a SQL table. For a correct copy, write to a new topic with "
                    "cleanup.policy=compact, rebuild, and copy that topic into an empty table",
                    topic,
                )
        continued = self._comparison.stored.outputs.keys() - self._comparison.unfilled_streams
        for topic in sorted(self.scope.stream_outputs & continued):
            if problem := inexact_results(topic, self._comparison):
                logger.warning("check the consumers of %s: %s", topic, problem)
        for topic in sorted(results.streams):
            logger.info("rebuild: %s gets %d results that were due", topic, self._write(results.due_results(topic)))

    def _why_not_deleted(self, topic: str, results: ReplayResults) -> str:
        output = topic if topic in self.scope.graph.sinks else ANY_TOPIC
        if self.scope.graph.stream_sinks(output):
            return "streams write to it too"
        formats = {getattr(sink.what, "key_format", None) for sink in self.scope.graph.table_sinks(output)}
        if formats.intersection(REGISTRY_FORMATS) and results.has_other_key_schemas(topic):
            return "they have another schema, so consumers may take them for current keys. Use a new topic"
        known = self._comparison.stored.outputs
        if known.get(topic, known.get(ANY_TOPIC, StoredOutput())).meaning is None:
            return "this program has not written a table to it before"
        return ""

    def _write(self, records: Iterable[Write]) -> int:
        written = 0
        for record in records:
            self._storage.write(*record)
            written += 1
        return written
