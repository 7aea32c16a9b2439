"""Adds the fields of the newest Avro schema to older decoded values, using field aliases and defaults.

Unlike Avro's resolution, it keeps the fields that the newest schema has dropped, and never rejects a value.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

from moldau.serialization.changes.column_types import from_avro
from moldau.serialization.schemas.avro.codec import AvroCodec, AvroValueMismatch, default_bytes, is_unambiguous
from moldau.serialization.schemas.avro.types import AvroArray, AvroField, AvroMap, AvroRecord, AvroType, AvroUnion
from moldau.sql.topics.captured import restored, restorer

# An upgrade changes a value in place. It must accept any type, because masking may have replaced the value.
Upgrade = Callable[[Any], None]
# Caches the upgrade for each pair of old and new record types, so that recursive types do not loop forever.
_Records = dict[tuple[AvroType, AvroType], Upgrade]


def upgrade_of(old: AvroType, new: AvroType, records: _Records) -> Upgrade | None:
    """Return a function that adds the fields of the Avro type `new` to a value of `old`, in place.

    Return None if the types contain no matching records.
    """
    match old, new:
        case AvroUnion(), _:
            branches = {branch.label: step for branch in old.branches if (step := upgrade_of(branch, new, records))}
            return (
                partial(_upgrade_branches if is_unambiguous(old) else _upgrade_fields, branches) if branches else None
            )
        case _, AvroUnion():
            closest = sorted(new.branches, key=lambda branch: branch.label != old.label)
            return next(filter(None, (upgrade_of(old, branch, records) for branch in closest)), None)
        case (AvroArray(items=before), AvroArray(items=after)) | (AvroMap(values=before), AvroMap(values=after)):
            item = upgrade_of(before, after, records)
            return item and partial(_upgrade_items, list if old.kind == "array" else dict, item)
    if not isinstance(old, AvroRecord) or not isinstance(new, AvroRecord):
        return None
    if old.name.short not in (name.short for name in (new.name, *new.aliases)):
        return None
    return records.get((old, new)) or _RecordUpgrade(old, new, records)


class _RecordUpgrade:
    """Adds the renamed and new fields of a newer Avro record type to a decoded dict."""

    def __init__(self, old: AvroRecord, new: AvroRecord, records: _Records) -> None:
        """Work out the renames and defaults that upgrade an Avro record from the `old` schema to the `new`."""
        records[old, new] = self
        self._old_names: dict[str, str] = {}
        self._defaults: dict[str, Any] = {}
        self._nested: dict[str, Upgrade] = {}
        written = {field.name: field.type for field in old.fields}
        for field in new.fields:
            name = next((name for name in (field.name, *field.aliases) if name in written), None)
            if name is None:
                self._defaults[field.name] = _default(field)
                continue
            if name != field.name:
                self._old_names[field.name] = name
            if nested := upgrade_of(written[name], field.type, records):
                self._nested[name] = nested

    def __call__(self, row: Any) -> None:
        """Add the renamed and new fields of a newer Avro schema to a decoded record, in place."""
        if type(row) is dict:
            _upgrade_fields(self._nested, row)
            row.update(self._defaults | {name: row.get(old) for name, old in self._old_names.items()})


def _default(field: AvroField) -> Any:
    """Return the decoded default of an Avro field, or None if it has no valid default."""
    with suppress(AvroValueMismatch):  # registries accept defaults that do not match the field's type
        if field.has_default:
            return restored(restorer(from_avro(field.type), True), AvroCodec(field.type).decode(default_bytes(field)))
    return None


def _upgrade_fields(fields: dict[str, Upgrade], row: Any) -> None:
    for name, upgrade in fields.items() if type(row) is dict else ():
        upgrade(row.get(name))


def _upgrade_branches(branches: dict[str, Upgrade], value: Any) -> None:
    for upgrade in branches.values():
        upgrade(value)


def _upgrade_items(container: type[Any], upgrade: Upgrade, items: Any) -> None:
    if type(items) is container:
        for item in items.values() if container is dict else items:
            upgrade(item)
