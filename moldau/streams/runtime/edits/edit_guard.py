"""Runs the `ProgramEditor` for a worker, so that no task uses incompatible state from another program version."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from threading import Event

from confluent_kafka import KafkaException

from moldau.client.admin.admin_client import Admin
from moldau.client.errors import error_text
from moldau.client.pipeline.reports import RestoreProgress
from moldau.core.base.errors import ErrorCode, KafkaError, MoldauError
from moldau.streams.dsl.topology import ANY_TOPIC
from moldau.streams.editing.decision import OnEdit
from moldau.streams.editing.editor import ProgramEditor
from moldau.streams.editing.errors import KEEP_STATE, REBUILD, RebuildInterrupted, with_commands
from moldau.streams.editing.manifest import Manifest
from moldau.streams.editing.replay import ReplayResources
from moldau.streams.editing.report import EditReport, edit_report
from moldau.streams.editing.severity import Severity
from moldau.streams.errors import StateMismatch, WriteFailed
from moldau.streams.execution.stream_time import EngineClock
from moldau.streams.execution.user_loop import UserLoop
from moldau.streams.runtime.edits.cluster_storage import ClusterStorage
from moldau.streams.runtime.output_metadata import OutputMetadata
from moldau.streams.runtime.state_restorer import RestoreDisplay
from moldau.streams.runtime.worker_context import ProgramContext
from moldau.streams.state.size_limit import SizeLimit

logger = logging.getLogger("moldau.streams")


@dataclass
class EditPolicy:
    """Says how a program starts after its code was edited.

    `commands` are the commands that error messages suggest to the user.
    """

    mode: OnEdit = OnEdit.STOP
    commands: Mapping[str, str] = field(default_factory=dict)

    @classmethod
    def of_call(cls, *, rebuild: bool, keep_state: bool) -> EditPolicy:
        """Return the policy for the arguments of `App.run`. Raise ValueError if both are true."""
        calls = {REBUILD: "app.run(rebuild=True)", KEEP_STATE: "app.run(keep_state=True)"}
        return cls(OnEdit.of(rebuild=rebuild, keep_state=keep_state), calls)


class EditGuard:
    """Checks that the stored state fits the program, before a worker runs tasks.

    The state is rebuilt if the user has asked for a rebuild.

    Other threads may read `progress`, the progress of a rebuild. `on_accepted` is called once, as soon as the state is
    known to be compatible.
    """

    def __init__(self, program: ProgramContext, policy: EditPolicy) -> None:
        self._program = program
        self._policy = policy
        self._editor = ProgramEditor(program.plan, policy.commands)
        self._mode = policy.mode
        self._rebuilds = 0
        # The program has recovered from all forced failovers to a mirror, up to this leader epoch.
        self.forced_epoch = 0
        self._is_recorded = False  # whether the id of the worker's current producer has been saved in the cluster
        self._storage: ClusterStorage
        self.progress: RestoreProgress | None = None
        self.on_accepted: Callable[[], None] | None = None

    @property
    def table_outputs(self) -> list[str]:
        """The declared topics to which the program writes tables."""
        return self._editor.graph.table_outputs

    def prepare(self, cluster: Admin, user_loop: UserLoop, delayed: Event) -> bool:
        """Check the stored state before the worker joins its group. Run a rebuild if the user has requested one.

        The event `delayed` is set when a rebuild runs. Return False if a stop request has interrupted the rebuild.
        Raise StateMismatch if the state does not fit the program.
        """
        resources = self._connect(cluster, user_loop)
        if self._mode is OnEdit.KEEP_STATE and self._editor.compare(self._storage).is_torn:
            self._storage.skip_purged_records()
        with closing(RestoreDisplay(verb="rebuilding")) as display:

            def report(done: int, total: int) -> None:
                self._storage.check_stop()
                self.progress = RestoreProgress(done, total)
                delayed.set()
                display.show(self.progress)

            resources.report = report
            try:
                manifest = self._prepare_within_limits(resources)
                self._rebuilds = manifest.rebuilds
                self.forced_epoch = manifest.forced_epoch
            except RebuildInterrupted:
                logger.warning("the rebuild was interrupted; the same command continues it")
                return False
            finally:
                self.progress = None
        for topic in self._storage.replaced:  # delete outdated snapshots, or the restore would warn about them
            for path in Path(resources.directory).glob(f"{topic}-*.snapshot"):
                with suppress(OSError):
                    path.unlink()
        # Rebuild only at startup, and not when the worker reconnects. By then, the state may belong to a newer version
        # of the program.
        self._mode = OnEdit.STOP
        on_accepted = self.on_accepted
        self.on_accepted = None
        if on_accepted is not None:
            on_accepted()
        return True

    def _prepare_within_limits(self, resources: ReplayResources) -> Manifest:
        """Prepare the start, and return the manifest.

        A program of version 0.4 has no changelogs for its functions' results. If the cluster's limits allow no new
        topics, the unchanged program continues without them. The next start tries to create them again.
        """
        try:
            return self._editor.prepare(self._storage, self._mode, resources)
        except KafkaException as error:
            if error.args[0].code() != ErrorCode.POLICY_VIOLATION:
                raise
            comparison = self._editor.compare(self._storage)
            added = set(comparison.current.sent).difference(comparison.stored.sent)
            missing = added - self._storage.existing(added)
            if not missing or not comparison.progress or comparison.at_least(Severity.MEANING):
                raise
            logger.warning(
                "cannot create %s (%s). When a row changes, later functions therefore run again on the old row. If any "
                "of those functions is not deterministic, raise the limit, and start once with --rebuild-all",
                ", ".join(sorted(missing)),
                error_text(error),
            )
        self._program.plan.omit_sent(missing)
        return self._editor.prepare(self._storage, self._mode, resources)

    def report(self, cluster: Admin) -> EditReport:
        """Report what each start option, such as `--rebuild`, would do with the stored state. Change nothing."""
        resources = self._connect(cluster, UserLoop())
        return edit_report(self._editor.compare(self._storage), self._storage, resources)

    def joined(self, transactional_id: str) -> None:
        """Check that no other process has rebuilt the state. Call this after partitions are assigned.

        If the program writes a table to a topic, also save the producer id of `transactional_id` in the program's
        manifest topic.
        """
        self.confirm()
        if not self._is_recorded and any(map(self._editor.graph.table_sinks, self._editor.graph.sinks)):
            self._storage.record_producer(transactional_id)
            self._is_recorded = True

    def confirm(self) -> None:
        """Raise KafkaError if another process has rebuilt the state since `prepare`.

        Call this after joining the group. The error makes the worker reconnect and check the state again.
        """
        manifest = self._storage.manifest()
        if manifest is not None and manifest.rebuilds != self._rebuilds:
            raise KafkaError(ErrorCode.REBALANCE_IN_PROGRESS, "another process has rebuilt the state")

    @contextmanager
    def explaining(self) -> Iterator[None]:
        """Insert suggested commands, such as the command for a rebuild, into errors from the `with` block.

        If a step could not use its stored state, also record the failure. The next rebuild then includes the step.
        """
        try:
            yield
        except MoldauError as error:
            if isinstance(error, StateMismatch) and error.table:
                # A failure to record the mismatch is harmless, because the next start detects it again.
                with suppress(KafkaException, MoldauError, WriteFailed):
                    self._editor.distrust(self._storage, error.table)
            if (text := with_commands(str(error), self._policy.commands)) != str(error):
                error.args = (text,)
            raise

    def _connect(self, cluster: Admin, user_loop: UserLoop) -> ReplayResources:
        """Connect to the program's stored state, and return the resources that a rebuild would use."""
        options = self._program.options
        registry = self._program.registry
        limit = SizeLimit.from_settings(self._program.connection.settings)
        self._storage = ClusterStorage(self._program, cluster)
        self._is_recorded = False
        outputs = OutputMetadata(self._program.connection)
        registry.formats.topic_exists = self._route_check(outputs)
        registry.formats.partition_count = outputs.partition_count
        incomplete = self._program.incomplete
        return ReplayResources(
            registry.formats,
            lambda: EngineClock(
                time.time_ns() // 1_000_000,
                user_loop=user_loop,
                size_limit=limit,
                finished_snapshots=incomplete.finished_snapshots,
                is_replaced=incomplete.is_replaced,
            ),
            options.memory_bytes,
            self._program.directory,
            checkpoint_s=options.rebuild_checkpoint_ms / 1000,
        )

    def _route_check(self, outputs: OutputMetadata) -> Callable[[str], bool]:
        """Return a function that checks whether an output topic exists. It is for topics chosen at run time.

        A rebuild of the state must know all output topics. If a stateful program does not declare them, the returned
        function therefore saves each topic's name.
        """
        graph = self._editor.graph

        def exists(topic: str) -> bool:
            if is_present := outputs.exists(topic):
                self._storage.manifests.add_route(topic)
            return is_present

        return exists if ANY_TOPIC in graph.sinks and graph.stages else outputs.exists
