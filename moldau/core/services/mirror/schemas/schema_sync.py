"""Writes a tenant's `_schemas` for a mirror of selected topics. This runs on the leader of that topic.

The source's topic has the schemas of all teams, so the leader keeps it only in memory, and appends the selected
entries. The tenant's topic therefore has its own offsets. To remove an entry, the leader appends a tombstone for
running registries, appends all other entries again, and then advances the log start offset past the tombstone. The raw
copy that release 0.5 made is cleaned in the same way.
"""

from __future__ import annotations

import logging
from dataclasses import replace
from itertools import islice
from typing import TYPE_CHECKING

from moldau.core.base.documents import load_struct
from moldau.core.base.errors import ErrorCode, some_of
from moldau.core.metadata.controller.quorum_controller import QuorumController
from moldau.core.metadata.mirrors.mirrored_topics import all_mirrors, name_prefix, promoted_topics, topics_of
from moldau.core.metadata.mirrors.selected_schemas import selection_id
from moldau.core.protocol.batch import RecordBatch
from moldau.core.protocol.mirror_problems import code_of_error
from moldau.core.protocol.mirrors import (
    COPYING,
    SCHEMAS_TOPIC,
    STOPPED,
    MirrorConfig,
    MirrorProblem,
    SyncReport,
    is_excluded,
)
from moldau.core.protocol.stored import subjects
from moldau.core.protocol.stored.schemas import SchemasRecord
from moldau.core.replication.fetcher.mirrored_partition import MirroredPartition
from moldau.core.replication.fetcher.replica_fetcher import EARLIEST, LATEST
from moldau.core.replication.throttle import ReplicationThrottle
from moldau.core.services.mirror.schemas.checkpoint import SelectionCheckpoint
from moldau.core.services.mirror.schemas.schema_log import CHECKPOINT_KEY, SchemaLog
from moldau.core.services.mirror.schemas.selection import SchemaSelection, SelectedSchemas
from moldau.core.services.mirror.schemas.selection_problems import selection_problems
from moldau.core.services.mirror.schemas.source_reader import SourcePartition, SourceReader
from moldau.core.services.mirror.schemas.subject_report import report_subjects
from moldau.core.services.mirror.schemas.usage_scan import UsageScan
from moldau.core.services.mirror.source import MirrorSource, error_name
from moldau.core.services.mirror.sync_job import Steps, SyncFailed, SyncJob, next_turn

if TYPE_CHECKING:
    from moldau.core.services.environment import ServiceEnvironment

log = logging.getLogger("moldau.mirror")

BATCHES_PER_TURN = 200
CHECKPOINT_MS = 60_000
_SCHEMAS = SourcePartition(SCHEMAS_TOPIC, 0)
_SCANNING = (
    "the records are being read to find the schemas that they use; "
    "to skip that, list the subjects in schemas.subjects and set schemas.scan=false"
)


class SchemaSync:
    """Keeps the partition `target` equal to the tenant's selection of the source's schemas."""

    def __init__(
        self,
        env: ServiceEnvironment,
        source: MirrorSource,
        target: MirroredPartition,
        controller: QuorumController,
        throttle: ReplicationThrottle,
    ) -> None:
        self.target = target
        target.check = None  # a raw copy may have been confirmed
        self.job = SyncJob(source.name, self._run)
        self._env = env
        self._source = source
        self._controller = controller
        self._throttle = throttle
        self._offered = SchemaLog()
        self._held = SchemaLog()
        self._scan: UsageScan | None = None
        self._checkpoint_due_ms = 0
        self._completed_check: str | None = None
        self._decided_for: tuple[object, ...] = ()  # the inputs from which the next two fields were computed
        self._selected = SelectedSchemas(entries={}, kept=[], needed=[], withheld=[], suspected=[])
        self._subject_names: list[str] = []

    def _run(self) -> Steps[list[MirrorProblem]]:
        """Read both topics, and write their difference. The next run confirms that the write is committed."""
        self.job.run_soon()  # records are copied at once, so their schemas must not wait for the mirror's interval
        config = self._source.config
        check = load_struct(config.metadata_report, SyncReport).check or ""  # all topics exist by then
        if self.target.state == STOPPED:
            self.target.check = check
            return []
        if self.target.partition.closed or not (yield from self._read_held()):
            return self.job.report.problems
        stored = SelectionCheckpoint.of(self._held, config.created_ms)
        self.target.log.advance_start_offset(stored.start_offset)
        scan = self._scan = self._scan or UsageScan(stored, self._env.clock, self._throttle)
        if not (yield from self._read_offered()):
            self.target.orphan(check)
            return []
        if why := self._divergence(stored):
            self.target.stop(f"the logs have diverged: {why}")
            return []
        self._decide(scan)
        obstacles = []
        if config.scans_records and self._selected.withheld:
            obstacles = yield from self._scan_records(scan, check)
            self._decide(scan)
        has_written = self._write(stored, scan, may_remove=not obstacles)
        # A promotion checks twice, so the controller copies the subjects' ACLs during the second check at the latest.
        notes = yield from report_subjects(self._controller, self._source, self._subject_names)
        self.target.state = COPYING
        self.target.problem = ""
        is_complete = not (has_written or obstacles)
        # An unfinished selection counts as one missing record, so that a promotion waits for it.
        self.target.note_source_offset(self.target.log.end_offset + (not is_complete))
        self.target.check = check
        if is_complete and self._completed_check != check:
            self._completed_check = check
            # A promotion may follow, and it would take a checkpoint for a late record.
            self._checkpoint_due_ms = self._env.clock.monotonic_ms() + CHECKPOINT_MS
        return [*obstacles, *notes, *selection_problems(self._source.name, config, self._selected)]

    def _read_held(self) -> Steps[bool]:
        """Replay the tenant's topic, and return whether all of it is committed."""
        self.target.abort_transactions()  # a raw copy may end inside a transaction of the source's registry
        local = self.target.log
        end = self.target.partition.high_watermark
        while batches := list(islice(local.batches(self._held.position, end), BATCHES_PER_TURN)):
            for data in batches:
                self._held.replay(RecordBatch(data))
            yield next_turn(self._env.soon)
        return end == local.end_offset

    def _read_offered(self) -> Steps[bool]:
        """Replay the source's topic to its end. Return False if that topic was deleted or recreated."""
        (topic,) = (yield from self._source.metadata([SCHEMAS_TOPIC])).topics
        if topic.error_code not in (ErrorCode.NONE, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION):
            raise SyncFailed(
                f"cannot read {SCHEMAS_TOPIC} at the source: {error_name(topic.error_code)}",
                code_of_error(topic.error_code),
            )
        if (
            topic.error_code
            or selection_id(self._controller.image, self.target.topic, topic.topic_id) != self.target.topic_id
        ):
            return False
        reader = SourceReader(self._env, self._source, [topic])
        end = (yield from reader.offsets(LATEST))[_SCHEMAS]
        if end != self._offered.position:
            start = (yield from reader.offsets(EARLIEST))[_SCHEMAS]
            if not start <= self._offered.position <= end:
                self._offered = SchemaLog()
            positions = {_SCHEMAS: max(start, self._offered.position)}
            while not (yield from reader.read(positions, {_SCHEMAS: end}, self._offered.replay)):
                pass
            self._offered.position = positions[_SCHEMAS]
        return True

    def _divergence(self, stored: SelectionCheckpoint) -> str:
        """Return why the source's schemas do not continue those that the tenant has, or an empty string."""
        if self._offered.position < stored.source_offset:
            return f"the source ends at offset {self._offered.position}, and was read up to {stored.source_offset}"
        for key, entry in self._held.entries.items():
            theirs = self._offered.entries.get(key, entry)
            if theirs.id == entry.id and theirs.fields.get("schema") != entry.fields.get("schema"):
                return f"the source has another schema with the id {entry.id}"
        return ""

    def _mirrors(self) -> dict[str, MirrorConfig]:
        """Return all mirrors from this source into this tenant. They share the tenant's `_schemas`."""
        own = self._source.config
        mirrors = all_mirrors(self._controller.image).items()
        return {
            name: config
            for name, config in mirrors
            if (config.tenant, config.cluster_id) == (own.tenant, own.cluster_id)
        }

    def _decide(self, scan: UsageScan) -> None:
        """Compute the entries that the tenant should have, if anything has changed since the last time."""
        image = self._controller.image
        mirrors = self._mirrors()
        topics = {topic.name for name in mirrors for topic in topics_of(image, name)}
        topics.update(topic for name in mirrors for topic in promoted_topics(image, name))
        names = frozenset(topic.removeprefix(name_prefix(self._source.config)) for topic in topics)
        selection = SchemaSelection(tuple(mirrors.values()), names)
        if self._source.config.scans_records:
            selection = replace(selection, used_ids=frozenset(scan.used_ids), key_ids=frozenset(scan.key_ids))
        inputs = (selection, self._offered.position, self._held.position)
        if inputs != self._decided_for:
            self._decided_for = inputs
            self._selected = selection.apply(self._offered.entries, self._held.entries)
            protecting = {subjects.parse(key.name or "").topic for key in self._selected.entries if key.version}
            self._subject_names = sorted(protecting - names)

    def _scan_records(self, scan: UsageScan, check: str) -> Steps[list[MirrorProblem]]:
        """Continue to collect the ids in the mirrored topics. Return why the result is incomplete, if it is."""
        names = [
            topic.name.removeprefix(name_prefix(config))
            for mirror, config in self._mirrors().items()
            for topic in topics_of(self._controller.image, mirror)
            if topic.name != self.target.topic and not is_excluded(config, topic.name)
        ]
        try:
            reader = SourceReader(self._env, self._source, (yield from self._source.metadata(names)).topics)
            yield from scan.prepare(reader, check)
            yield from self._read_offered()  # now every schema that the round's records can use is known
            entries = [*self._offered.entries.values(), *self._held.entries.values()]
            has_ended = yield from scan.advance(reader, {id for entry in entries for id in entry.identifiers})
        except SyncFailed as error:
            return [MirrorProblem(str(error), code=error.code)]
        return [] if has_ended else [MirrorProblem(_SCANNING, is_note=True)]

    def _write(self, stored: SelectionCheckpoint, scan: UsageScan, *, may_remove: bool) -> bool:
        """Append the changed entries and a checkpoint. Return whether anything was appended."""
        held = self._held.entries
        wanted = self._selected.entries
        unwanted = [key for key in held if key not in wanted]
        start_offset = stored.start_offset
        records = [SchemasRecord(CHECKPOINT_KEY, stored.encode())] if self._held.checkpoint != stored.encode() else []
        if may_remove and (unwanted or self._held.last_tombstone >= start_offset):
            if names := sorted({key.name or "" for key in unwanted if key.version}):
                text = "mirror %s: removing unused schemas that are deleted or not selected (see schemas.subjects): %s"
                log.warning(text, self._source.name, some_of(names))
            records += [SchemasRecord(held[key].key, None) for key in unwanted]
            start_offset = self.target.log.end_offset + len(records)
            held = {}
        records += [SchemasRecord(entry.key, entry.value) for key, entry in wanted.items() if held.get(key) != entry]
        checkpoint = replace(
            stored,
            source_offset=self._offered.position,
            start_offset=start_offset,
            used_ids=tuple(sorted(scan.used_ids, key=str)),
            positions=tuple((*key, offset) for key, offset in sorted(scan.positions.items())),
            key_ids=tuple(sorted(scan.key_ids, key=str)),
        )
        now_ms = self._env.clock.monotonic_ms()
        is_due = checkpoint.positions != stored.positions and now_ms >= self._checkpoint_due_ms
        has_new_ids = (checkpoint.used_ids, checkpoint.key_ids) != (stored.used_ids, stored.key_ids)
        if not (records or is_due or has_new_ids or start_offset != stored.start_offset):
            return False
        self._checkpoint_due_ms = now_ms + CHECKPOINT_MS
        for key, value in [*records, SchemasRecord(CHECKPOINT_KEY, checkpoint.encode())]:
            if refusal := self.target.append_own(key, value):
                raise SyncFailed(f"cannot write {self.target.topic}: {refusal.message or refusal.code.name}")
        return True
