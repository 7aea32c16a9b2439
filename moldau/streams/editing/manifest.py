"""Defines the manifest. It describes which code and inputs have produced a program's state and outputs.

It is stored in the topic `APP-program-manifest`.
"""

from __future__ import annotations

from collections.abc import Iterable

import msgspec

from moldau.core.base.decoding import prepared
from moldau.streams.dsl.column_layout import UNEDITED, ColumnLayout
from moldau.streams.dsl.renumbering import Renumbering

# Increase this when a Moldau release computes different fingerprints (hashes of the code) for the same program.
# Fingerprints that were stored with another version number are treated as unknown.
FINGERPRINT_VERSION = 1


class StoredStage(msgspec.Struct, omit_defaults=True):
    """Describes a stage, which is a step that has internal topics.

    A fingerprint is a hash of code. If it is empty, it is unknown, and is computed when the program next starts.

    Attributes:
        topics: Its internal topics.
        shape: The layout of its state, as text.
        meaning: The fingerprint of the code that the state depends on. If it changes, the state is wrong.
        logic: The fingerprint of the step and all steps before it.
        fields: For a join of streams, the fields that it stores; None for whole values.
        is_mixed: Whether part of the state was computed by an earlier version of the code.
        query: The fingerprint of the text of its SQL query, if it has one.
        column_types: For a SQL step, the type of each column of the tables and views that lead to it.
        columns: For a SQL operator, the columns of the rows that it takes and emits.
        used: Variants of `meaning` and `logic` that cover only the fields that this step or earlier steps use.
        rows: For each input, a mapping from each field's path to the field's fingerprint.
        unread: For a SQL table of change events, the fields in `rows` that it does not decode, and so stores as NULL.
            None for other steps, and in the manifests of version 0.6 and earlier.
        dropped_fields: For a processor, the fields of its stored state that the user has agreed to lose.
        layout: For an aggregation, where its rows store each column. Needed to read them after a column edit.
    """

    topics: list[str]
    shape: str = ""
    meaning: str = ""
    logic: str = ""
    fields: list[str] | None = None
    is_mixed: bool = False
    query: str = ""
    column_types: dict[str, str] = {}
    columns: list[list[str]] = []
    used: tuple[str, str] = ("", "")
    rows: list[dict[str, str]] = []
    unread: list[str] | None = None
    dropped_fields: list[str] = []
    layout: ColumnLayout = UNEDITED

    @property
    def filled_fields(self) -> list[set[str]]:
        """For each input, the paths of the fields whose values this step stores."""
        return [row.keys() - set(self.unread or ()) for row in self.rows]

    def lacks(self, fields: list[str] | None) -> bool:
        """Return whether this step is a join of streams whose state lacks any of `fields`.

        None stands for all fields.
        """
        return self.fields is not None and (fields is None or not set(fields) <= set(self.fields))


class StoredOutput(msgspec.Struct, omit_defaults=True):
    """An output topic.

    Attributes:
        meaning: The fingerprint of the tables that are written to it; None if only streams are written.
        writers: The steps whose tasks write streams to it. "" stands for a source.
        stages: All steps with internal topics that lead to those streams.
        logic: For a topic that the program creates, the fingerprint of those streams.
        used: Variants of `meaning` and `logic` that ignore the fields that do not affect the output.
        direct: A variant of `meaning` that ignores the columns. Set only if an aggregation writes directly to it.
        windows: For an output of windows, the fingerprint of all steps that lead to it, without the unused fields.
        is_mixed: Whether it still has windows that an earlier version of the code has computed.
        key: For a view, the columns that identify a row.
        has_window_keys: The setting `moldau.window.keys` when the topic was first written.
    """

    meaning: str | None = None
    writers: list[str] = []
    stages: list[str] = []
    logic: str = ""
    used: tuple[str | None, str] | None = None
    direct: str = ""
    windows: str = ""
    is_mixed: bool = False
    key: tuple[str, ...] | None = None
    has_window_keys: bool = False


class StoredInput(msgspec.Struct):
    """An input topic's id, and its log start offsets when the program began to read it."""

    id: str
    starts: list[int] = []
    was_recreated: bool = False


class UnfinishedRebuild(msgspec.Struct):
    """Lists the stateful steps and the outputs that a rebuild has begun to replace.

    `since` has, for each stream output, the stream time from which results may be missing.
    """

    stages: list[str]
    outputs: list[str]
    since: dict[str, int | None]


class Manifest(msgspec.Struct):
    """Describes the version of a program that has produced the stored state and the outputs.

    `retired` lists the internal topics of removed steps. `rebuilds` counts how often state was replaced.
    """

    stages: dict[str, StoredStage] = {}
    outputs: dict[str, StoredOutput] = {}
    inputs: dict[str, StoredInput] = {}
    retired: list[str] = []
    rebuilds: int = 0
    unfinished: UnfinishedRebuild | None = None
    output_ids: dict[str, str] = {}  # topic ids, used to detect that an output was recreated
    # Used to detect that an old Moldau release, which ignores the manifest, has run again. These are the input offsets
    # that such a release had committed when the manifest was written. The keys are TOPIC-PARTITION.
    legacy_offsets: dict[str, int] | None = None
    declared: dict[str, list[str]] = {}  # the columns and types of SQL tables, by topic
    skipping: list[str] = []  # the topics in `declared` whose unreadable records are or were skipped
    names: dict[str, str] = {}  # the stored name of each stage, if it differs from the current name
    # For each stage, the fields that its stored rows may lack. A field maps to True if the user has agreed to use its
    # default for these rows. The field "*" says that it is unknown which fields they lack.
    lacking: dict[str, dict[str, bool]] = {}
    sent: list[str] = []  # the changelogs that store emitted results, so that these can be retracted
    # These changelogs in `sent` were added to an existing program, so they lack its older results.
    partly_sent: list[str] = []
    # The leader epoch of the latest forced failover to a mirror from which the program has recovered.
    forced_epoch: int = 0
    version: int = FINGERPRINT_VERSION
    rejects_rounding: bool = False  # whether `moldau.rounding=auto` rejects numbers, as version 0.4 did
    written_order: list[str] = []  # the SQL queries whose record keys come from joins in the order of FROM
    direct_views: bool = False  # whether views may use the rows of their aggregations; see `dsl/direct_views.py`
    output_epochs: dict[str, int] = {}  # by topic; see `engine/outputs/held_rows.py`
    renumberings: dict[str, Renumbering] = {}  # for the outputs whose windows a rebuild has revised

    def with_new_epoch(self, outputs: Iterable[str]) -> dict[str, int]:
        """Return the `output_epochs` that make all held records for these topics outdated."""
        return self.output_epochs | dict.fromkeys(sorted(outputs), max(self.output_epochs.values(), default=0) + 1)

    def stored_name(self, name: str) -> str:
        """Return the name under which a step stores its state."""
        return self.names.get(name, name)

    @property
    def layouts(self) -> dict[str, ColumnLayout]:
        return {name: stage.layout for name, stage in self.stages.items()}

    @property
    def topics(self) -> set[str]:
        """The internal topics that are in use."""
        return {topic for stage in self.stages.values() for topic in stage.topics}.union(self.sent)


def decode_manifest(data: bytes) -> Manifest:
    """Decode the JSON of a manifest from any release. Raise msgspec.DecodeError if it is invalid."""
    manifest = msgspec.json.decode(data, type=prepared(Manifest))
    # Version 0.5 introduced both rounding and the field `sent`, which it always writes.
    if "sent" not in msgspec.json.decode(data):
        manifest.rejects_rounding = True
    return manifest


def manifest_topic(app: str) -> str:
    return f"{app}-program-manifest"


def checkpoint_topic(app: str) -> str:
    return f"{app}-rebuild-checkpoint"
