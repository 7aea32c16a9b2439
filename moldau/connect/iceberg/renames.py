"""Renames the columns of a history when those of its captured table are renamed or dropped.

Each step is stored in a table property, in the same commit as the change of the schema:

    moldau.rename.HASH    [SEEN_MS, INDEX, TOPIC, OLD, NEW, ID, COLUMN]

OLD, NEW and ID are from the header `moldau.renames`, in which the step had the position INDEX. COLUMN is the column's
name afterwards. SEEN_MS is the timestamp of the first record that reported the step. Records of other partitions may
still arrive with the old name. A later record without the step is not one of them: the source was reset.
"""

from __future__ import annotations

import hashlib
from collections.abc import Mapping, Sequence
from itertools import count
from typing import NamedTuple

import msgspec
from pyiceberg.table import Table
from pyiceberg.types import StructType

from moldau.connect.columnar.lake_records import ROW_PARTS, Names
from moldau.connect.columnar.lake_types import TYPE_SUFFIX
from moldau.connect.records import SinkRecord
from moldau.connect.runtime.sink.declarations import DeclaredRename
from moldau.core.base.errors import ConfigError

_PROPERTY = "moldau.rename."
DROPPED = "moldau_dropped_"


class Step(NamedTuple):
    """A rename or drop that the table has followed."""

    seen_ms: int
    position: int
    topic: str
    old: str
    new: str | None
    id: str
    column: str

    @property
    def rename(self) -> DeclaredRename:
        return DeclaredRename(self.old, self.new, self.id)


def stored_steps(properties: Mapping[str, str]) -> list[Step]:
    """Return the steps that a table has followed, oldest first. Raise ConfigError if one is damaged."""
    texts = [text for name, text in properties.items() if name.startswith(_PROPERTY)]
    try:
        return sorted((msgspec.json.decode(text, type=Step) for text in texts), key=lambda step: step[:2])
    except msgspec.DecodeError as error:
        raise ConfigError(f"a table property {_PROPERTY}* is damaged ({error}); restore its earlier value") from None


def missing_steps(steps: Sequence[Step], record: SinkRecord, renames: Sequence[DeclaredRename]) -> list[Step]:
    """Return the renames in a record's header that are not among `steps`."""
    topic = record.origin.topic
    known = {step.rename for step in steps if step.topic == topic}
    seen_ms = max([record.timestamp, *(step.seen_ms for step in steps)])  # The steps must stay in order.
    taken = {step.column for step in steps}
    missing = []
    for position, rename in enumerate(renames):
        if rename not in known:
            free = (f"{DROPPED}{rename.old}{f'_{number}' * (number > 1)}" for number in count(1))
            column = rename.new or next(name for name in free if name not in taken)
            taken.add(column)
            missing.append(Step(seen_ms, position, topic, *rename, column))
    return missing


def as_properties(steps: Sequence[Step]) -> dict[str, str]:
    """Return the table properties that store these steps."""
    return {
        _PROPERTY + hashlib.sha256(repr(step[2:6]).encode()).hexdigest()[:16]: msgspec.json.encode(step).decode()
        for step in steps
    }


def follow(table: Table, step: Step) -> None:
    """Rename a step's columns and store the step, atomically. A column stays if its new name is taken."""
    parts = {field.name: field.field_type for field in table.schema().fields if field.name in ROW_PARTS}
    with table.transaction() as transaction:
        with transaction.update_schema() as update:
            for part, kind in parts.items():
                names = [field.name for field in kind.fields] if isinstance(kind, StructType) else []
                suffixes = [name.removeprefix(step.old) for name in names if name.startswith(step.old)]
                for suffix in suffixes:  # The columns for a field's later types are renamed with it.
                    if (not suffix or TYPE_SUFFIX.fullmatch(suffix)) and step.column + suffix not in names:
                        update.rename_column((part, step.old + suffix), step.column + suffix)
        transaction.set_properties(as_properties([step]))


def later_names(steps: Sequence[Step], record: SinkRecord, renames: Sequence[DeclaredRename]) -> Names:
    """Return the current column of each field that was renamed or dropped after this record."""
    topic = record.origin.topic
    later = [step for step in steps if step.topic == topic and step.rename not in renames]
    later = [step for step in later if record.timestamp <= step.seen_ms]
    columns = {step.old: step.old for step in later}
    for step in later:
        columns = {field: step.column if column == step.old else column for field, column in columns.items()}
    return tuple(columns.items())
