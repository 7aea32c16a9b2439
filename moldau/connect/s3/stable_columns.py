"""Keeps the names and types of a topic's Parquet columns the same in all of its files."""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Collection, Hashable, Iterable, Iterator, Mapping, Sequence
from functools import lru_cache
from typing import TYPE_CHECKING

from msgspec import structs

from moldau.connect.columnar.column_types import ColumnType
from moldau.connect.columnar.lake_records import Names, TypedColumn
from moldau.connect.columnar.lake_types import TYPE_SUFFIX, Path
from moldau.connect.columnar.values import UNFIT, Mixed
from moldau.connect.records import Schema, SinkRecord, TopicPartition
from moldau.connect.runtime.sink.declarations import DeclaredRename
from moldau.connect.s3.paths import escaped, joined
from moldau.connect.s3.settings import S3Settings
from moldau.connect.s3.topic_types import TYPES, TopicTypes
from moldau.connect.s3.writer import Run
from moldau.connect.transforms.data import parsed

if TYPE_CHECKING:
    from moldau.connect.s3.bucket import Bucket

logger = logging.getLogger("moldau.connect")

Conflicts = dict[str, set[str]]  # the fields whose columns cannot hold some values, by topic

_CACHED_RENAMES = 1000


class StableColumns:
    """The `LakeTarget` of the S3 sink. `topics` has the topics that have had stable columns since their first file."""

    def __init__(self, settings: S3Settings, bucket: Bucket, directory: str) -> None:
        """Prepare to keep the types below `directory`, which has the connector's commit records."""
        self._settings = settings
        self._bucket = bucket
        self._directory = directory
        self.topics: dict[str, TopicTypes] = {}

    def open(self, topic: str, *, has_commits: bool) -> None:
        """Load a topic's types. `has_commits` says whether the sink is known to have stored records of the topic."""
        settings = self._settings
        key = f"{self._directory}/{escaped(topic, 249)}/{TYPES}"
        whole = [settings.timestamp_field] if settings.extractor == "RecordField" else []
        types = TopicTypes(self._bucket, key, whole, conditional=settings.conditional)
        types.load(lambda: has_commits or self._bucket.has_keys(joined(settings.topics_dir, escaped(topic, 249))))
        if types.is_stable:
            self.topics[topic] = types

    def settle(self, plans: Mapping[TopicPartition, Iterable[Run]]) -> Conflicts:
        """Give encoded records their topic's column types. Those with conflicting fields keep their own types."""
        conflicts: Conflicts = {}
        for place, runs in plans.items():
            if (types := self.topics.get(place.topic)) is None:
                continue
            for piece in (piece for run in runs for piece in run.pieces):
                chunk = piece.chunks.get("values")
                if chunk is None or not isinstance(chunk.shape, ColumnType) or chunk.shape.name != "struct":
                    continue
                try:
                    piece.chunks["values"] = chunk._replace(shape=types.settled(chunk.shape))
                except Mixed:
                    conflicts.setdefault(place.topic, set()).update(types.conflicts(chunk.shape))
        return conflicts

    def fitted(self, records: Sequence[SinkRecord], conflicts: Conflicts) -> list[SinkRecord]:
        """Return the records with the values of conflicting fields converted to text, or moved to `moldau_unfit`."""
        counts = self._settings.counts
        fitted = []
        for record in records:
            topic = record.origin.topic
            value = parsed(record.value)
            if topic not in conflicts or record.value_schema is not None or type(value) is not dict:
                fitted.append(record)
                continue
            row, unfit = self.topics[topic].fitted(value, conflicts[topic])
            fitted.append(structs.replace(record, value=row))
            if unfit and not counts["unfit_values"]:
                logger.warning("a column of %s cannot hold a value of %.200r, so it is in %s", topic, min(unfit), UNFIT)
            counts["unfit_values"] += len(unfit)
        return fitted

    def keeps_history(self, topic: str) -> bool:
        return topic in self.topics

    def version(self, topic: str) -> Hashable | None:
        return topic if topic in self.topics else None

    def takes(self, path: Path, schema: Schema) -> bool:
        del path, schema
        return True

    def owns_columns(self, topic: str) -> bool:
        return topic in self.topics

    def first_types(self, topic: str, row: Path, labels: Mapping[str, str]) -> Mapping[str, str]:
        # A field that gives a file its path must keep its name.
        in_paths = {*self._settings.partition_fields, self._settings.timestamp_field}
        kept = {name: label for name, label in labels.items() if ".".join((*row, name)) in in_paths}
        first = {**self.topics[topic].first_types(labels), **kept}
        columns = (TypedColumn(name, label, first[name]) for name, label in labels.items())
        self.topics[topic].first_types({column.place: column.label for column in columns})  # for `split_columns`
        return first

    def split_columns(self) -> Iterator[str]:
        """Yield the columns that have values of a captured column whose name belongs to an earlier column."""
        for types in self.topics.values():
            for name in types.declared:
                first, separator, suffix = name.rpartition("__")
                if first in types.declared and (suffix.isdecimal() or TYPE_SUFFIX.fullmatch(separator + suffix)):
                    yield name

    def takes_unchanged(self, row: Path, names: Collection[str]) -> bool:
        del row, names
        return True

    def names(self, record: SinkRecord, renames: Sequence[DeclaredRename]) -> Names:
        del record
        return _first_names(tuple(renames)) if renames else ()


@lru_cache(_CACHED_RENAMES)
def _first_names(renames: tuple[DeclaredRename, ...]) -> Names:
    """Return the first name of each renamed column, because the files that have that name cannot be changed.

    A new column that reuses a name gets a number, such as `price__2`.
    """
    columns: dict[str, str] = {}
    uses: Counter[str] = Counter()
    for old, new, _ in renames:
        column = columns.get(old, old)
        uses[old] += 1
        columns[old] = f"{old}__{uses[old] + 1}"
        if new is not None:
            columns[new] = column
    return tuple(columns.items())
