"""Compares a program, at each start, with its manifest: the stored description of the version that ran before.

Each affected output and stage (a step with internal topics) gets a `Difference`. Its severity says what the edit needs.
The mildest edits simply apply to future records. Others need either `--keep-state` or a rebuild. The most severe edits
always need a rebuild. If the manifest has no fingerprints of the earlier code, the severity is unknown. The comparison
writes nothing.

The rules for each kind of edit are in docs/reference/streams/rebuilds.md.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Mapping

from msgspec.msgpack import decode
from msgspec.structs import replace

from moldau.core.base.errors import ConfigError
from moldau.streams.dsl.plan import JoinPlan
from moldau.streams.dsl.row_metadata import EVERYTHING, stored_metadata
from moldau.streams.dsl.row_versions import RowVersionsNode
from moldau.streams.dsl.topology import ANY_TOPIC, OperatorNode, Step, async_kind, filters_by_clock
from moldau.streams.dsl.windowing import aggregation_of
from moldau.streams.editing.column_edits import ColumnEdit, holders_of_rows
from moldau.streams.editing.errors import InputRecreated
from moldau.streams.editing.field_edits import FieldEdits
from moldau.streams.editing.fingerprints import ProgramFingerprints, program_manifest
from moldau.streams.editing.manifest import FINGERPRINT_VERSION, Manifest, StoredInput, StoredOutput, StoredStage
from moldau.streams.editing.program_graph import (
    ProgramGraph,
    Stage,
    clock_option,
    is_updated,
    state_topic,
    stores_topic_rows,
    topic_read_by,
    topics_of,
)
from moldau.streams.editing.renames import renamed_stages, stored_names, with_new_names
from moldau.streams.editing.scope import RebuildScope
from moldau.streams.editing.severity import MIXED, Difference, Severity
from moldau.streams.editing.storage import ProgramStorage, TaskProgress, whole_topic
from moldau.streams.engine.frontiers import frontier_key
from moldau.streams.state.formats.shuffle_format import ShuffleChunk
from moldau.streams.state.time_progress import UNKNOWN

Progress = Mapping[tuple[str, int], TaskProgress]


_INTEGERS = ("TINYINT", "SMALLINT", "INTEGER", "BIGINT", "HUGEINT")
_DECIMAL = re.compile(r"DECIMAL\((?P<digits>\d+),(?P<scale>\d+)\)")
_REMOVED = "removed"  # stored as the fingerprint of an output that the program no longer writes
RECREATED = Difference(Severity.FORWARD, "it was deleted, together with its rows")
EDITED_STREAM = (
    "its query or its steps have changed, but the old rows stay in the topic. To get only new rows, write to a new "
    "topic and rebuild. The new topic will lack the results of expired input records"
)
DOWNGRADED = "it lacks the records that were read while Moldau was downgraded"
_UNKNOWN = Difference(Severity.UNKNOWN, "it has no fingerprint yet")
_DROPPED = "the waiting records are dropped"
_OLD_RESULTS = "each row keeps the old code's result until that row changes"
_OLD_QUERY = "earlier records keep the results of the old query"
_OLD_CLOCK_QUERY = (
    "a new interval from now() also applies to earlier rows, but expired rows do not return, and rows that have "
    f"entered the view do not wait again. After other edits, {_OLD_QUERY}"
)
_WRONG_RETRACTIONS = "it keeps its rows, and becomes wrong if its upstream steps now give different results"
_OUTDATED = Difference(Severity.UNUSABLE, "the stored results of an upstream function are outdated")
_REPLACED = Difference(Severity.UNUSABLE, "it was computed from another table than the one it now reads")
_MOVED = Difference(
    Severity.MEANING,
    "its rows were computed from other topics",
    "those rows stay, unless a new row has the same key",
)
_TORN = Difference(
    Severity.MEANING,
    "a forced promotion may have lost some of its records",
    "the last records before the promotion may be missing from its results, or may count twice",
)
_OLD_WINDOWS = Difference(Severity.FORWARD, "its windows were computed in another way", "its written windows stay")
_UNFINISHED = Difference(Severity.UNUSABLE, "its rebuild has not finished")


class Comparison:
    """Compares a program with its stored state. Renamed steps are set up to keep using their stored names.

    Attributes:
        stages: The difference of each affected stage.
        outputs: The difference of each affected output topic.
        outdated_windows: The topics among `outputs` whose written windows a rebuild should revise.
        saved: The manifest as it was read from the storage, or None.
        stored: A copy of `saved` with the new names of renamed steps. Without `saved`, it is inferred from the topics.
        renamed: The old name of each renamed step, by its new name.
        is_torn: Whether a forced failover to a mirror may have left the state, outputs and offsets inconsistent.
    """

    def __init__(self, prints: ProgramFingerprints, storage: ProgramStorage) -> None:
        """Compare a stream program with the version that wrote its stored state."""
        self._storage = storage
        # Read the offsets before the manifest. Another process may be starting too, and it writes its topics and the
        # manifest before it commits offsets. In this order, we never see its offsets without its manifest.
        self.progress = storage.progress()
        self.saved = storage.manifest()
        self._choose_view_form(prints)
        prints.graph.plan.use_stored_names(stored_names(prints, self.saved or Manifest(), storage))
        graph = self.graph = ProgramGraph(prints.graph.plan)
        current = self.current = program_manifest(graph, prints)
        self._existing = storage.existing(current.topics)
        self._consumed = {topic for (topic, _), task in self.progress.items() if task.offset > task.start}
        self.renamed = renamed_stages(self.saved or Manifest(), current)
        self.stored = self._known()
        self._keep_window_keys()
        self._fields = FieldEdits(self, prints.fields, storage)
        known = [(topic, source.id) for topic, source in self.stored.inputs.items() if topic in graph.input_topics]
        self._recreated = {topic for topic, known_id in known if known_id != storage.topic_id(topic)}
        if self._recreated and not self._has_state():
            self._recreated = set()
        # Assume that recreated topics were read, because deleting a topic also deletes its committed offsets.
        self._consumed |= self._recreated.intersection(graph.plan.sources)
        self._output_ids = {topic: storage.topic_id(topic) for topic in (*graph.table_outputs, *graph.created_streams)}
        accepted = self.stored.legacy_offsets
        self._downgraded_inputs = {
            topic
            for (topic, partition), offset in self._legacy_offsets(self.progress).items()
            if accepted is not None and accepted.get(f"{topic}-{partition}") != offset
        }
        complete = set(self.stored.sent).difference(self.stored.partly_sent)
        self.partly_sent = [
            log for log in current.sent if log not in complete and self.has_read([graph.plan.sent[log].first])
        ]
        self.column_edits: dict[Step, ColumnEdit] = {}  # only the edits that can keep the state
        differences = {
            step: self._fields.added_to(self._of_stage(stage), stage) for step, stage in graph.stages.items()
        }
        self.stages = {step: difference for step, difference in differences.items() if difference}
        self._add_column_edits()
        self.stages |= dict.fromkeys(filter(self._reads_new_table, graph.stages), _REPLACED)
        self.outputs = {topic: change for topic in graph.sinks if (change := self._of_output(topic))}
        for log in () if self.stored.unfinished else self._existing.intersection(self.stored.retired, graph.plan.sent):
            root, *_, receiver = graph.plan.sent[log].path
            # Mark the later steps as outdated, but not if they get windowed results. Those results expire by
            # themselves.
            later = set() if root.has_event_time else graph.after([receiver])
            self.stages |= {step: _OUTDATED for step in graph.stages if step in later}
            self.outputs |= {topic: _OUTDATED for topic in graph.sinks if later.intersection(graph.table_sinks(topic))}
        if (stranded := self._stranded_records()) is not None:
            self.stages = {step: stranded.including(change) for step, change in self.stages.items()}
            self.outputs |= {
                topic: stranded for topic in self._after_removed() if topic not in self.changed(Severity.MEANING)[1]
            }
        self.stages = {step: self._without_risk(change, [step], []) for step, change in self.stages.items()}
        self.outputs = {topic: self._without_risk(change, [], [topic]) for topic, change in self.outputs.items()}
        repaired_epoch = self.saved.forced_epoch if self.saved else 0
        self.forced_epoch = max(repaired_epoch, storage.forced_epoch())
        has_run = self.stored.inputs or any(at.offset > at.start and not at.is_foreign for at in self.progress.values())
        is_affected = self.forced_epoch > repaired_epoch and bool(has_run or self._has_state())
        self.is_torn = is_affected and not storage.is_consistent_after(self.forced_epoch)
        if self.is_torn:
            self.stages = {step: _TORN.including(self.stages.get(step)) for step in graph.stages}
            self.outputs = {topic: _TORN.including(self.outputs.get(topic)) for topic in graph.sinks}
        windows = {topic: change for topic in self.revisable_outputs if (change := self._of_windows(topic))}
        self.outputs |= {topic: max(change, self.outputs.get(topic, change)) for topic, change in windows.items()}
        self.outdated_windows = set(windows)

    def _choose_view_form(self, prints: ProgramFingerprints) -> None:
        """Give the SQL views the form with which the program has first stored state."""
        plan = prints.graph.plan
        if self.saved is not None:
            is_direct = self.saved.direct_views
        else:
            changelogs = [f"{plan.app}-{name}-changelog" for name in plan.view_forms.views]
            is_direct = plan.view_forms.starts_direct and not (changelogs and self._storage.existing(changelogs))
        plan.use_view_form(is_direct=is_direct)
        if prints.graph.inputs.keys() != set(plan.steps):
            prints.use_graph(ProgramGraph(plan))

    def _keep_window_keys(self) -> None:
        """Give each written output the kind of key that it has. Otherwise a revision could miss its result."""
        plan = self.graph.plan
        # Offsets alone do not show that the program has run, because a first start may commit its start offsets.
        written = self.stored.outputs if self._consumed and (self.saved or self._existing) else {}
        plan.stored_window_keys = {topic: output.has_window_keys for topic, output in written.items()}
        for topic, output in self.current.outputs.items():
            output.has_window_keys = plan.has_window_keys(topic)

    def changed(self, severity: Severity) -> tuple[list[Step], list[str]]:
        """Return the stages (steps with internal topics) and outputs whose differences have at least this severity."""
        stages = [step for step, difference in self.stages.items() if difference.severity >= severity]
        return stages, [topic for topic, difference in self.outputs.items() if difference.severity >= severity]

    @property
    def changed_topics(self) -> set[str]:
        """The internal topics, other than changelogs, that the edit adds or removes."""
        changed = () if self.saved is None else self.stored.topics ^ self.current.topics
        return {topic for topic in changed if not topic.endswith("-changelog")}

    @property
    def excludes_old_version(self) -> bool:
        """Whether the stored version must have stopped before this one is stored and runs.

        The old version cannot read rows with other columns. Records that one version writes to a topic which the other
        lacks can stay unread: always after a removed step, and after an added one if the deployment is abandoned.
        """
        changed = self.changed_topics
        loses_records = not changed <= self.current.topics and bool(self.stages or self._after_removed())
        return bool(self.column_edits) or loses_records or (bool(changed) and self.graph.plan.awaits_old_version)

    def at_least(self, severity: Severity, without: Collection[Step | str] = ()) -> dict[str, Difference]:
        """Return the differences of at least `severity`, keyed by "step NAME" or "output TOPIC"."""
        stages, outputs = self.changed(severity)
        named = {f"step {step.label!r}": self.stages[step] for step in stages if step not in without}
        return named | {f"output {topic!r}": self.outputs[topic] for topic in outputs if topic not in without}

    def accepted(
        self, cleared: Iterable[Step] = (), filled: Collection[str] = (), replayed: Progress | None = None
    ) -> Manifest:
        """Return the manifest (the program's stored description) to write when the edited program starts.

        The steps in `cleared` and the outputs in `filled` are recorded as up to date. After a rebuild, `replayed` has
        the offsets to commit with the manifest. Without a rebuild, `replayed` is None, and the steps in `cleared` keep
        their old state.
        """
        stages = dict(self.current.stages)
        cleared = set(cleared)
        stages |= {name: replace(stages[name], dropped_fields=paths) for name, paths in self._fields.dropped.items()}
        for step in self.stages.keys() - cleared:
            if self.stages[step].severity is Severity.FORWARD:
                stages[step.label] = replace(stages[step.label], is_mixed=True)
        for step in self.graph.stages.keys() - set(() if replayed is None else cleared):
            old = self.stored.stages.get(step.label)
            new = stages[step.label]
            what = aggregation_of(step)
            if old and what and (step in self.column_edits or old.layout.is_edited):
                # Mark the stage as holding results of two program versions, even with --keep-state. A later rebuild
                # then fills the added columns.
                layout = ColumnEdit(self.graph.stages[step], what, old, new).layout()
                stages[step.label] = replace(new, layout=layout, is_mixed=True)
        retired = sorted({*self.stored.retired, *self.stored.topics} - self.current.topics)
        inputs = {topic: self.input(topic) for topic in self.graph.input_topics}
        inputs |= {topic: StoredInput(self._storage.topic_id(topic), was_recreated=True) for topic in self._recreated}
        # Remember the table outputs that were removed from the program. If such an output is added again, it needs
        # tombstones for the rows that were deleted meanwhile.
        outputs = {topic: StoredOutput(_REMOVED) for topic, output in self.stored.outputs.items() if output.meaning}
        outputs |= self.current.outputs
        for topic in self.outdated_windows.difference(filled) if replayed is None else ():
            outputs[topic] = replace(outputs[topic], is_mixed=True)
        recreated = self.recreated_outputs
        ids = {topic: self.stored.output_ids[topic] for topic in recreated if topic not in filled}
        legacy = self._legacy_offsets({**self.progress, **(replayed or {})})
        legacy_offsets = {f"{topic}-{partition}": offset for (topic, partition), offset in legacy.items()}
        return Manifest(
            stages,
            outputs,
            inputs,
            retired,
            # Count an edit that excludes the old version as a rebuild. Processes that have started as that version then
            # cannot join the group.
            self.stored.rebuilds + self.excludes_old_version,
            output_ids=self._output_ids | ids,
            legacy_offsets=legacy_offsets if self.graph.plan.sql_stages or self.graph.created_streams else None,
            sent=self.current.sent,
            partly_sent=self.partly_sent,
            declared=self.current.declared,
            skipping=sorted({*self.stored.skipping, *self.current.skipping}),
            names=self.current.names,
            lacking=self._fields.lacking(cleared, are_rebuilt=replayed is not None),
            forced_epoch=self.forced_epoch,
            rejects_rounding=self.stored.rejects_rounding,
            written_order=sorted(self.graph.plan.written_order),
            direct_views=self.current.direct_views,
            output_epochs=self.stored.with_new_epoch(self._removed_topics()),
            renumberings={
                topic: numbers for topic, numbers in self.stored.renumberings.items() if topic not in recreated
            },
        )

    def include(self, stages: Iterable[Step], outputs: Iterable[str], severity: Severity) -> None:
        """Raise the severity of these stages and outputs to at least `severity`, even if they look unchanged."""
        asked = Difference(severity, "everything is rebuilt")
        self.stages |= {step: max(asked, self.stages.get(step, asked)) for step in stages}
        self.outputs |= {topic: max(asked, self.outputs.get(topic, asked)) for topic in outputs}

    @property
    def needs_upgrade(self) -> bool:
        """Whether the start is prevented only by operators that earlier Moldau releases did not add to programs."""
        stopping = [step.what for step, change in self.stages.items() if change.severity >= Severity.MEANING]
        are_versions = all(isinstance(node, OperatorNode) and node.emits_versions for node in stopping)
        return self.saved is None and bool(stopping) and are_versions

    @property
    def tables_with_unrecorded_columns(self) -> list[Step]:
        """The captured SQL tables in which version 0.6 may have left NULL in a column that a query reads."""
        return list(filter(self._fields.has_unrecorded_columns, self.graph.stages))

    @property
    def removed_outputs(self) -> list[str]:
        """The output topics removed by the edit. Only outputs that held a table are included."""
        tables = (topic for topic, output in self.stored.outputs.items() if output.meaning not in (None, _REMOVED))
        return sorted(topic for topic in tables if topic not in self.graph.sinks)

    def _removed_topics(self) -> set[str]:
        """Return the topics of `removed_outputs`, including those that were chosen per record."""
        removed = set(self.removed_outputs)
        if ANY_TOPIC in removed:
            return removed | (self._storage.routed_topics() - self.graph.sinks.keys())
        return removed

    @property
    def moved_inputs(self) -> list[str]:
        """The input topics whose offsets were committed by an external tool, and so lack the program's metadata."""
        if self.saved is None or not self.graph.stages:
            return []
        moved = {topic for (topic, _), task in self.progress.items() if task.is_foreign}
        return sorted(moved.intersection(self.graph.plan.sources))

    @property
    def recreated_outputs(self) -> list[str]:
        """The output topics that were deleted or recreated since the manifest was stored."""
        known = self.stored.output_ids if self._consumed else {}
        return [topic for topic, current in self._output_ids.items() if known.get(topic, "") not in ("", current)]

    @property
    def unfilled_streams(self) -> set[str]:
        """The stream outputs that a rebuild must fill. Such an output may lack old results as well as recent ones.

        Normally, these are the new or deleted topics with `create=True`. After a forced failover to a mirror, all
        stream outputs are included.
        """
        if self.is_torn:
            return {topic for topic in self.graph.sinks if not self.graph.table_sinks(topic)}
        return set(self.graph.created_streams) - (self.stored.outputs.keys() - self.recreated_outputs)

    @property
    def revisable_outputs(self) -> list[str]:
        """The outputs with written windows, if the program's settings let a rebuild revise them."""
        if self.graph.plan.time_rules.rebuild_windows == "keep":
            return []
        streams = {topic for topic, output in self.stored.outputs.items() if output.meaning is None}
        return sorted(streams.intersection(self.graph.window_outputs) - self.unfilled_streams)

    @property
    def rekeyed_views(self) -> dict[str, str]:
        """A warning for each "output TOPIC" that has records, and whose view gets another key."""
        warnings = {}
        for topic in sorted(self.current.outputs.keys() & self.stored.outputs.keys() - set(self.recreated_outputs)):
            old, new = (manifest.outputs[topic].key for manifest in (self.stored, self.current))
            if old is not None and new is not None and old != new and self._consumed:
                before, after = (
                    f"({', '.join(key)})" if key else "one that is not among its columns" for key in (old, new)
                )
                warnings[f"output {topic!r}"] = (
                    f"its key changes from {before} to {after}, so its sinks and other readers can stop. If it has "
                    "any, give the view a new topic"
                )
        return warnings

    @property
    def edited_streams(self) -> list[str]:
        """The topics that hold an earlier program version's results, among the stream outputs with `create=True`.

        Even a rebuild does not replace those results.
        """
        kept = set(self.graph.created_streams) - self.unfilled_streams - self.outdated_windows
        return sorted(filter(self._is_edited_stream, kept))

    def _is_edited_stream(self, topic: str) -> bool:
        """Return whether the steps of a stream output are known to have changed. That needs `create=True`."""
        has_other_logic = self.stored.outputs[topic].logic not in ("", self.current.outputs[topic].logic)
        return bool((has_other_logic and self._consumed) or self._corrected_columns(self.graph.sinks[topic]))

    @property
    def interrupted_streams(self) -> list[str]:
        """The topics that missed records during a downgrade of Moldau, among the stream outputs with `create=True`."""
        continued = sorted(set(self.graph.created_streams) - self.unfilled_streams)
        return [topic for topic in continued if self._was_downgraded(self.graph.sinks[topic])]

    def has_outdated_calls(self, step: Step) -> bool:
        """Return whether records that the old code produced may still be queued in an edited async step.

        Such records do not cause a rebuild, because a rebuild would repeat all async calls.
        """
        old = self.stored.stages.get(step.label)
        new = self.current.stages[step.label]
        is_edited = bool(async_kind(step)) and old is not None and old.used[1] not in ("", new.used[1])
        return is_edited and self.has_waiting_records(self.graph.stages[step])

    def check_output_kinds(self) -> None:
        """Raise ConfigError if an output topic has changed from append-only rows to updated rows, or the reverse.

        Only topics that the program has created are checked.
        """
        begun = self.stored.unfinished.outputs if self.stored.unfinished else []
        for topic in sorted(self.graph.plan.created_outputs.keys() & self.stored.outputs.keys() - set(begun)):
            old = self.stored.outputs[topic]
            is_table = bool(self.graph.table_sinks(topic))
            has_changed = old.logic and old.meaning is None if is_table else old.meaning
            if has_changed and any(self._storage.extent(topic).partitions):
                before, now = ("appended", "updates") if is_table else ("updated", "appends")
                raise ConfigError(
                    f"topic {topic} has {before} rows, but the program now {now} rows, so the old rows would stay. "
                    f"Write to another topic, or run `moldau topic delete {topic}`. Then rebuild"
                )

    def check_recreated_inputs(self) -> None:
        """Raise InputRecreated if an aggregation has state from an input topic that was recreated.

        The state stores the id of its input topic, and cannot be merged with records from a topic with another id.
        """
        for name, table in self.graph.plan.tables.items():
            topic = self.graph.plan.stream_of(table.step).topic
            is_affected = topic in self._recreated and table.changelog in self._existing
            if is_affected and self._storage.has_records(table.changelog):
                raise InputRecreated(name, topic)

    def has_unread_records(self, repartition_topics: Iterable[str]) -> bool:
        """Return whether these repartition topics have unread data.

        Records that only announce the progress of event time do not count.
        """
        unread = {
            place: range(max(held.start, self.progress[place].offset if place in self.progress else 0), held.stop)
            for topic in repartition_topics
            for place, held in whole_topic(self._storage, topic).items()
        }
        pairs = (pair for chunk in self._storage.read(unread) for pair in chunk.records.pairs())
        chunk_tag = ShuffleChunk.__struct_config__.tag
        return any(key is not None or decode(value or b"")[0] == chunk_tag for key, value in pairs)

    def has_lost_offsets(self) -> bool:
        """Return whether the program has state but no offsets, for example because its group has expired.

        The program would then read its input from the start, and the state would count all records twice.
        """
        if self.progress or self._recreated or self.saved is None or self.saved.unfinished is not None:
            return False
        ranges = (held for topic in self.graph.input_topics for held in self._storage.extent(topic).partitions)
        if self.is_torn and not any(held.start for held in ranges):
            # The offsets were lost in a failover to a mirror. The inputs still start at offset 0, so a rebuild can
            # process them again.
            return False
        # Fetch the offsets again, because another process may have made the first commit meanwhile.
        return self._has_state() and not self._storage.progress(stable=True)

    def input(self, topic: str) -> StoredInput:
        """Return a topic's id and the offsets at which the program began to read it.

        If the topic was read but the manifest does not list it, reading is assumed to have begun at offset 0.
        """
        if topic in self.stored.inputs and self._consumed:
            return self.stored.inputs[topic]
        extent = self._storage.extent(topic)
        starts = [] if topic in self._consumed else [offsets.start for offsets in extent.partitions]
        return StoredInput(extent.id, starts)

    def _known(self) -> Manifest:
        """Return what is known about the stored state, under the current names of its steps."""
        known = self.saved and with_new_names(self.saved, self.renamed)
        if known is not None and not (self.progress or known.unfinished or self._storage.existing(known.topics)):
            return Manifest(retired=known.retired)  # the program's topics and offsets were deleted by hand
        if known is not None and (known.version == FINGERPRINT_VERSION or known.unfinished):
            return known
        stages = {
            step.label: StoredStage(list(self._existing.intersection(topics_of(stage))))
            for step, stage in self.graph.stages.items()
            if self._existing.issuperset(topics_of(stage)) or _may_start_empty(step)
        }
        outputs = {topic: StoredOutput("", output.writers) for topic, output in self.current.outputs.items()}
        for topic in self.graph.created_streams:
            if not any(offsets.stop for offsets in self._storage.extent(topic).partitions):
                del outputs[topic]
        return replace(known or Manifest(), stages=stages, outputs=outputs)

    def _of_stage(self, stage: Stage) -> Difference | None:
        """Return how a stage's topics and fingerprints differ from the stored ones."""
        name = stage.step.label
        old = self.stored.stages.get(name)
        new = self.current.stages[name]
        if self.stored.unfinished is not None and name in self.stored.unfinished.stages:
            return _UNFINISHED
        if old is None or (isinstance(stage, JoinPlan) and state_topic(stage) not in old.topics):
            return self._of_new_stage(stage)
        if name in self.graph.plan.sql_stages and self._was_downgraded([stage.step]):
            return Difference(Severity.UNUSABLE, DOWNGRADED)
        has_read = self.has_read([stage.step])
        if has_read and (deleted := sorted(set(old.topics).intersection(new.topics) - self._existing)):
            return Difference(Severity.UNUSABLE, f"its topic {deleted[0]} was deleted")
        if not old.shape:
            return _UNKNOWN if has_read else None
        if old.shape != new.shape and (difference := self._of_new_shape(stage, old, new)):
            return difference
        if not self._consumed:
            return None
        return self._of_stored_rows(stage, old, new) or self._of_logic(stage, old, new)

    def _of_new_shape(self, stage: Stage, old: StoredStage, new: StoredStage) -> Difference | None:
        """Return why a stage cannot keep state of another shape. If it can, add the edit to `column_edits`."""
        what = aggregation_of(stage.step)
        if not what:
            return Difference(Severity.UNUSABLE, f"it holds {old.shape}, and the program needs {new.shape}")
        edit = ColumnEdit(stage, what, old, new)
        emits_each = what.group.has_dynamic_windows and what.group.emits_each
        has_queue = emits_each and self._may_hold_records(stage.step.label)
        if refusal := edit.refusal(self.graph, lambda: has_queue or self.has_unread_records([stage.repartition])):
            return Difference(Severity.UNUSABLE, refusal)
        self.column_edits[stage.step] = edit
        return None

    def _of_stored_rows(self, stage: Stage, old: StoredStage, new: StoredStage) -> Difference | None:
        """Return why a stage's stored rows do not fit the program's fields, types or inputs, or None if they fit."""
        if old.lacks(new.fields):
            return Difference(Severity.UNUSABLE, "later steps read fields that it has not stored")
        remembered = self.graph.remembered_inputs(stage.step)
        sources = (step for step in self.graph.before(remembered) if not self.graph.inputs[step])
        if recreated := self._recreated.intersection(map(topic_read_by, sources)):
            reason = f"it was computed from topic {min(recreated)}, which was deleted and created again"
            return Difference(Severity.MEANING, reason, "it mixes the results of the deleted and the new topic")
        if old.meaning != new.meaning and _is_query_edited(old, new):
            return Difference(Severity.UNUSABLE, "its query has changed, so its rows could not be updated")
        retyped = [field for field, kind in old.column_types.items() if not _fits(kind, new.column_types.get(field))]
        if retyped and old.logic != new.logic:  # The stored values could not be compared with values of the new type.
            return Difference(Severity.UNUSABLE, f"the type of the column {retyped[0]} has changed")
        if old.columns and new.columns and old.columns != new.columns and old.logic != new.logic:
            return _of_sql_columns(stage.step, set(old.columns[-1]), set(new.columns[-1]))
        if old.meaning != new.meaning:
            loss = self._loss_after_table(remembered)
            return Difference(Severity.MEANING, "an upstream step, function, type or topic has changed", loss)
        return None

    def _of_logic(self, stage: Stage, old: StoredStage, new: StoredStage) -> Difference | None:
        """Return how the code that computes a stage differs, given that the stage's stored rows still fit."""
        if self.graph.remembered_inputs(stage.step) != self.graph.inputs[stage.step]:
            if old.logic != new.logic and self.has_waiting_records(stage):
                return Difference(Severity.FORWARD, "the steps before it have changed while records wait in it")
            return None
        if old.logic != new.logic and _is_query_edited(old, new) and self._may_have_moved(old.query, new.query):
            reason = "its query has changed, and its state may belong to another input or query"
            return Difference(Severity.UNUSABLE, reason)
        # A mixture of old and new state would be wrong for both versions of the query.
        if old.logic != new.logic and stage.step.label in self.graph.plan.sql_stages:
            reason = "its query, or a table, schema or function that it reads, has changed"
            has_clock = filters_by_clock(self.graph.before([stage.step]))
            return Difference(Severity.MEANING, reason, _OLD_CLOCK_QUERY if has_clock else _OLD_QUERY)
        if old.logic != new.logic:
            return Difference(Severity.FORWARD, "a function, an option or a step on its stream has changed")
        if corrected := self._corrected_columns([stage.step]):
            return Difference(Severity.FORWARD, f"records are no longer skipped for the column {corrected[0]}")
        return MIXED if old.is_mixed else None

    def _reads_new_table(self, step: Step) -> bool:
        """Return whether an existing table now reads a new aggregation.

        The table's stored rows came from its former input, so the new aggregation would never retract them.
        """
        known = self.stored.stages
        senders = (sent for port in self.graph.inputs[step] for sent in self.graph.inputs[port] if sent.is_table)
        new = [root for root in map(self.graph.task_root, senders) if aggregation_of(root) and root.label not in known]
        return step.is_table and step.label in known and self.has_read(new)

    def _add_column_edits(self) -> None:
        """Record a difference for each aggregation whose columns were edited. Merge it with any existing difference."""
        for step, edit in self.column_edits.items():
            difference = Difference(Severity.MEANING if edit.added else Severity.FORWARD, str(edit), edit.loss)
            self.stages[step] = difference.including(self.stages.get(step))
        for step, table in holders_of_rows(self.graph, self.column_edits).items():
            if step.label in self.stored.stages:
                self.stages[step] = Difference(Severity.UNUSABLE, f"its rows have the old columns of {table.label}")

    def _corrected_columns(self, ends: list[Step]) -> list[str]:
        """Return the old declarations of edited SQL columns, if they may have caused records to be skipped.

        Only the input topics upstream of the steps in `ends` are checked. Comparing the steps' fingerprints is not
        enough, because they leave out the columns that no query uses.
        """
        topics = self._consumed.intersection(self.stored.skipping, map(topic_read_by, self.graph.before(ends)))
        old, new = self.stored.declared, self.current.declared
        return sorted(column for topic in topics for column in old.get(topic, ()) if column not in new.get(topic, ()))

    def _may_have_moved(self, old_query: str, query: str) -> bool:
        """Return whether an edit may have assigned a SQL query's state to another query or input.

        Unnamed queries, and the inputs of a query, are identified by their order in the program. So reordering them
        swaps their state.
        """
        before, now = ({stage.query for stage in manifest.stages.values()} for manifest in (self.stored, self.current))
        steps = (step for step in self.graph.stages if self.current.stages[step.label].query == query)
        return query in before or old_query in now or any(len(self.graph.inputs[step]) > 1 for step in steps)

    def has_waiting_records(self, stage: Stage) -> bool:
        """Return whether unprocessed records may be buffered in a step's state or in its repartition topic."""
        if not isinstance(stage, JoinPlan) and self._may_hold_records(stage.step.label):
            return True
        return self.has_unread_records(filter(None, [stage.repartition]))

    def _of_new_stage(self, stage: Stage) -> Difference | None:
        """Describe what a newly added stateful step would miss by starting empty.

        Return None if it would miss nothing.
        """
        if self._existing.intersection(topics_of(stage), self.stored.retired):
            return Difference(Severity.UNUSABLE, "it was removed and added again, so its state is outdated")
        if isinstance(stage, JoinPlan):
            topic = stage.what.table.topic
            if stage.copied and stage.table not in self.stored.topics and topic in self._consumed:
                return Difference(Severity.UNUSABLE, f"it is new, and would miss the existing rows of {topic}")
        missed = [sent for sent in self.graph.remembered_inputs(stage.step) if self.has_read([sent])]
        # A new stage cannot start empty if its input is a table. It would get retractions of rows that it never had.
        if tables := [sent for sent in missed if sent.is_table or (sent.is_updating and not sent.has_event_time)]:
            return Difference(Severity.UNUSABLE, f"it is new, and would miss the existing rows of {tables[0].label}")
        if missed and isinstance(stage.what, RowVersionsNode) and stage.what.table.label in self.stored.stages:
            reason = f"it is new, and would miss the existing rows of {stage.what.table.label}"
            return Difference(Severity.UNUSABLE, reason)
        if missed:
            loss = "it starts empty"
            if self.stored.stages.keys() - self.current.stages.keys():
                loss += " (to keep a renamed step's state, deploy the rename before other edits)"
            return Difference(Severity.MEANING, "it is new, and would miss the records already read", loss)
        shape = self.current.stages[stage.step.label].shape
        for name, old in self.stored.stages.items():
            if name not in self.current.stages and old.shape == shape and self.has_read([stage.step]):
                reason = f"it is new, and would miss the records that wait in {name}"
                return Difference(Severity.MEANING, reason, _DROPPED)
        return None

    def _stranded_records(self) -> Difference | None:
        """Return what the changed steps would miss, if a removed step's repartition topic has unread records.

        The records of a program that still runs do not count, because the comparison is repeated after it has stopped.
        """
        for name in sorted(self.stored.stages.keys() - self.current.stages):
            removed = set(self.stored.stages[name].topics) - self.current.topics
            topics = self._storage.existing([topic for topic in removed if topic.endswith("-repartition")])
            if topics and not self._storage.is_running() and self.has_unread_records(topics):
                return _waiting_in(name)
        return None

    def _after_removed(self) -> list[str]:
        """Return the outputs that used to get their records through a step that was removed."""
        kept = ((topic, output) for topic, output in self.stored.outputs.items() if topic in self.graph.sinks)
        return [topic for topic, output in kept if not self.current.stages.keys() >= set(output.stages)]

    def _of_output(self, topic: str) -> Difference | None:
        """Return how an output differs from what the earlier version has written."""
        stored = self.stored.outputs.get(topic, StoredOutput())
        current = self.current.outputs[topic]
        old, new = stored.meaning, current.meaning
        if self.stored.unfinished is not None and topic in self.stored.unfinished.outputs:
            return _UNFINISHED
        for name in stored.stages if new is None else ():
            if name not in self.current.stages and self._may_hold_records(name):
                return _waiting_in(name)
        if topic not in self.stored.outputs and current.logic and self.has_read(self.graph.sinks[topic]):
            loss = "it gets only the results of later records"
            return Difference(Severity.MEANING, "it is new, and would miss the records already read", loss)
        if old == new and topic in self.recreated_outputs:
            return RECREATED
        if old == new:
            return None
        if not self.has_read(self.graph.table_sinks(topic)):
            # The table's inputs are all new, so nothing would ever delete the rows of its earlier inputs.
            is_moved = old and new and topic in self.graph.plan.created_outputs
            return _MOVED if is_moved and self._consumed and any(self._storage.extent(topic).partitions) else None
        if old is None:
            loss = "it gets a row only when that row changes"
            return Difference(Severity.MEANING, "it is new, and would miss the existing rows of its table", loss)
        has_same_writer = stored.direct == current.direct != ""
        if has_same_writer and (edit := self.column_edits.get(self.graph.task_root(self.graph.sinks[topic][0]))):
            severity = Severity.MEANING if edit.has_new_names else Severity.FORWARD
            return Difference(severity, "its columns have changed", "each row keeps its old columns until it changes")
        is_direct = stored.direct and current.direct
        loss = _OLD_RESULTS if is_direct else self._loss_after_table(self.graph.table_sinks(topic))
        return Difference(Severity.MEANING, "its rows were computed in another way", loss) if old else _UNKNOWN

    def _of_windows(self, topic: str) -> Difference | None:
        """Return why the windows in an output topic are outdated, or None if they are not.

        They need a rebuild or `--keep-state` only if an edited step before them does.
        """
        if (unfinished := self.stored.unfinished) is not None and topic in unfinished.since:
            return _UNFINISHED if unfinished.since[topic] == UNKNOWN else None
        steps = self.graph.before(self.graph.sinks[topic]).intersection(self.stages)
        edits = [self.stages[step] for step in steps if self._is_edited_stage(step)]
        if any(edit.severity >= Severity.MEANING for edit in edits):
            return _OLD_WINDOWS._replace(severity=Severity.MEANING)
        old = self.stored.outputs[topic]
        has_other_steps = old.windows not in ("", self.current.outputs[topic].windows)
        if edits or self._is_edited_stream(topic) or (has_other_steps and self.has_read(self.graph.sinks[topic])):
            return _OLD_WINDOWS
        return MIXED if old.is_mixed or MIXED in map(self.stages.get, steps) else None

    def _is_edited_stage(self, step: Step) -> bool:
        """Return whether a stage is new or has other code. Its state can also be unusable without an edit."""
        old = self.stored.stages.get(step.label)
        new = self.current.stages[step.label]
        return old is None or (bool(old.shape) and (old.shape, old.logic) != (new.shape, new.logic))

    def _loss_after_table(self, receivers: list[Step]) -> str:
        """Explain the effect of `--keep-state` on steps that receive updated rows."""
        stored = {sent.path[-1] for topic, sent in self.graph.plan.sent.items() if topic not in self.partly_sent}
        return _OLD_RESULTS if all(step in stored for step in receivers if step.is_updating) else _WRONG_RETRACTIONS

    def _without_risk(self, difference: Difference, stages: list[Step], outputs: list[str]) -> Difference:
        """Mark a difference as needing a rebuild if keeping the state could cause wrong retractions.

        Do so only if the rebuild can be computed from stored tables alone, and the ACLs allow it. Otherwise return the
        difference unchanged.
        """
        scope = self.from_stored_tables(stages, outputs) if _WRONG_RETRACTIONS in difference.loss else None
        if scope is None or not self._storage.has_rights(scope.outputs, scope.topics):
            return difference
        return difference._replace(severity=Severity.UNUSABLE)

    def from_stored_tables(self, stages: list[Step], outputs: list[str]) -> RebuildScope | None:
        """Return the scope for rebuilding from stored tables alone. Return None if those tables are not enough.

        A new aggregation counts as an empty table.
        """
        scope = RebuildScope(self.graph, stages, outputs, is_settled=False)
        if scope.reads_topics or not scope.seeds or any(map(clock_option, scope.replaced)):
            return None
        is_known = all(seed.label in self.stored.stages or aggregation_of(seed) for seed in scope.seeds)
        # A step that reads a stream of changes depends on past values, so the current rows are not enough to rebuild
        # it.
        inputs = (sent for step in scope.replaced for sent in self.graph.remembered_inputs(step))
        return scope if is_known and all(map(is_updated, inputs)) else None

    def _may_hold_records(self, name: str) -> bool:
        """Return whether the step `name` may have buffered records, because it was not idle at its last commit."""
        key = frontier_key(self.stored.stored_name(name))
        frontiers = filter(None, (task.frontiers.get(key) for task in self.progress.values()))
        return not all(frontier.idle or frontier.ended for frontier in frontiers)

    def _legacy_offsets(self, progress: Progress) -> dict[tuple[str, int], int]:
        """Return the input offsets that were committed by a Moldau release too old to detect program edits.

        Such offsets are recognized by their metadata, which lacks the task's event-time progress (`Frontier`).
        """
        legacy = {at: task for at, task in progress.items() if not (task.frontiers or task.is_foreign)}
        sources = self.graph.plan.sources
        return {at: task.offset for at, task in legacy.items() if at[0] in sources and task.offset > task.start}

    def _was_downgraded(self, ends: list[Step]) -> bool:
        """Return whether an input topic of these steps was read while Moldau was downgraded to an older release."""
        return not self._downgraded_inputs.isdisjoint(map(topic_read_by, self.graph.before(ends)))

    def _has_state(self) -> bool:
        """Return whether any changelog topic of the program has records."""
        return any(map(self._storage.has_records, self._existing.intersection(self.graph.plan.changelogs)))

    def has_read(self, ends: list[Step]) -> bool:
        """Return whether the program has read records of a topic that leads to these steps."""
        return not self._consumed.isdisjoint(map(topic_read_by, self.graph.before(ends)))


def _of_sql_columns(step: Step, old: set[str], new: set[str]) -> Difference:
    """Return the difference for a SQL step whose stored columns have changed from `old` to `new`.

    The stored rows stay usable in only two kinds of step: a table that is read directly from a topic, and the step that
    keeps the earlier versions of such a table's rows. Other steps may identify a row by its content, so they would no
    longer find their old rows.
    """
    gained = ", ".join(sorted(new - old))
    loss = f"its rows have NULL in {gained} until they change" if gained else "its rows keep their other columns"
    severity = Severity.MEANING if stores_topic_rows(step, or_versions=True) else Severity.UNUSABLE
    return Difference(severity, "its stored columns have changed", loss)


def _is_query_edited(old: StoredStage, new: StoredStage) -> bool:
    """Return whether both versions of a stage have the fingerprint of a SQL query, and these differ."""
    return old.query not in ("", new.query) and bool(new.query)


def _fits(old: str, new: str | None) -> bool:
    """Return whether values of the SQL type `old` are valid as `new`, which is None for a removed column."""
    if old in _INTEGERS and new in _INTEGERS:
        return _INTEGERS.index(old) <= _INTEGERS.index(new)
    if (was := _DECIMAL.fullmatch(old)) and (now := _DECIMAL.fullmatch(new or "")):
        return int(was["digits"]) <= int(now["digits"]) and was["scale"] == now["scale"]
    return new in (old, None)


def _may_start_empty(step: Step) -> bool:
    """Return whether a step may be added to an existing program without a rebuild.

    This is true for some internal operators that earlier Moldau releases did not have. Their state can be built from
    the rows of existing tables, unless it needs record headers, which the tables have not stored.
    """
    return (
        isinstance(step.what, OperatorNode) and step.what.may_start_empty and not stored_metadata(step) - {EVERYTHING}
    )


def _waiting_in(name: str) -> Difference:
    return Difference(Severity.MEANING, f"it would miss the records that wait in the removed step {name}", _DROPPED)
