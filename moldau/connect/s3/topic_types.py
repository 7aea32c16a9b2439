"""Gives each field of a topic one type in all Parquet files, whichever task writes them.

The types are stored beside the topic's commit records, in the object `types`:

    {"version": 1, "types": {"status": "double", "tags": ["string"], "user": {"id": "long"}}}

A type is stored before the first file that has it, and never changes. `types` is null for a topic that already had
files when the object was created. Such files keep the types that their own values suggest.

For a captured table, `"declared": {"id": "long", "price": "decimal2"}` has the first type of each of its columns.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Any

import msgspec

from moldau.connect.columnar.column_types import COLUMNS_MAX, NULL, ColumnType, inferred, nested
from moldau.connect.columnar.lake_records import WHOLE_FIELDS
from moldau.connect.columnar.lake_types import Unfit
from moldau.connect.columnar.values import UNFIT, UNWRITABLE, Mixed, plain_json, unfit_json
from moldau.connect.s3.errors import StoreRejected

if TYPE_CHECKING:
    from moldau.connect.s3.bucket import Bucket, Version

TYPES = "types"
_VERSION = 1
_DOUBLE = ColumnType("double")
_LONG = ColumnType("long")
# The other inferred types whose values a column can hold. A column of JSON text holds all.
_HOLDS = {"double": ("int",), "long": ("int",), "digits": ("int", "long", "double"), "string": ("digits",)}


class _Stored(msgspec.Struct, omit_defaults=True):
    version: int
    types: dict[str, Any] | None
    declared: dict[str, str] = {}


class TopicTypes:
    """The stored column types of one topic. Methods can raise StoreRejected or StoreUnavailable."""

    def __init__(self, bucket: Bucket, key: str, whole_fields: Collection[str], *, conditional: bool) -> None:
        """Prepare to read the object `key`. Integers in the fields `whole_fields` never get a column of doubles."""
        self._bucket = bucket
        self._key = key
        self._whole_fields = {*WHOLE_FIELDS, *whole_fields}
        self._conditional = conditional
        self._types = nested("struct", {})
        self.declared: Mapping[str, str] = {}
        self._latest = NULL, NULL  # the last argument and result of `settled`
        self.is_stable = False  # false for a topic whose first files were written without stored types

    def load(self, has_files: Callable[[], bool]) -> None:
        """Read the stored types. If there are none, store whether the topic already has files."""
        if self._read() is None:
            is_stable = not has_files()
            self._write(self._types if is_stable else None, {}, None)
            self.is_stable = is_stable

    def settled(self, shape: ColumnType) -> ColumnType:
        """Return the columns for values of an inferred struct type, and store those that are new.

        Raise Mixed if a column cannot hold the values of its field.
        """
        if shape != self._latest[0]:
            if self._extended(shape) is not None:
                stored = self._read()  # Another task may have chosen types for these fields.
                if (types := self._extended(shape)) is not None:
                    self._write(types, self.declared, stored)
                    self._types = types
            self._latest = shape, self._columns(shape)
        return self._latest[1]

    def first_types(self, labels: Mapping[str, str]) -> Mapping[str, str]:
        """Return the stored types of a captured table's columns. Columns without one get it from `labels`."""
        if labels.keys() - self.declared.keys():
            stored = self._read()  # Another task may have chosen types for these columns.
            declared = {**labels, **self.declared}
            if declared != self.declared:
                self._write(self._types, declared, stored)
                self.declared = declared
        return self.declared

    def conflicts(self, shape: ColumnType) -> set[str]:
        """Return the fields of an inferred struct type whose columns cannot hold their values."""
        known = self._types.fields
        return {name for name, kind in shape.fields.items() if not _holds(known.get(name, NULL), kind)}

    def fitted(self, row: dict[str, Any], names: Collection[str]) -> tuple[dict[str, Any], Unfit]:
        """Return a row whose named fields fit their columns, and the values that were moved into `moldau_unfit`."""
        unfit: Unfit = {}
        known = self._types.fields
        row = row | {name: _fitted(row[name], known[name], name, unfit) for name in sorted(names) if name in row}
        if unfit:
            earlier = {UNFIT: row[UNFIT]} if row.get(UNFIT) else {}
            row[UNFIT] = unfit_json(earlier | unfit).decode()
        return row, unfit

    def _columns(self, shape: ColumnType) -> ColumnType:
        is_log = "severity" in shape.fields  # A log's timestamp is always in whole milliseconds.
        whole = self._whole_fields | {"timestamp"} if is_log else self._whole_fields
        fields = {name: _LONG if name in whole and kind.name == "int" else kind for name, kind in shape.fields.items()}
        for name in whole & fields.keys() & self._types.fields.keys():
            fields[name] = shape.fields[name]  # The stored type decides.
        return _conformed(nested("struct", fields), self._types)

    def _extended(self, shape: ColumnType) -> ColumnType | None:
        """Return the stored types with those of the new fields, or None if there is nothing to add or no room."""
        types = _merged(self._types, self._columns(shape))
        return None if types == self._types or types.columns > COLUMNS_MAX else types

    def _read(self) -> Version | None:
        if (version := self._bucket.get(self._key)) is None:
            return None
        try:
            stored = msgspec.json.decode(version.content, type=_Stored)
            self._types = _decoded(stored.types or {})
        except (ValueError, RecursionError) as error:
            raise StoreRejected(f"{self._key} has no column types ({error}); restore its earlier version") from None
        if stored.version != _VERSION:
            raise StoreRejected(f"{self._key} was written by a newer version of Moldau; upgrade this worker")
        self.declared = stored.declared
        self.is_stable = stored.types is not None
        return version

    def _write(self, types: ColumnType | None, declared: Mapping[str, str], before: Version | None) -> None:
        content = msgspec.json.encode(_Stored(_VERSION, None if types is None else _encoded(types), dict(declared)))
        if self._conditional:
            self._bucket.replace(self._key, content, before)
        else:
            self._bucket.put(self._key, content)


def _conformed(new: ColumnType, known: ColumnType) -> ColumnType:
    """Return the column for values of the type `new`, given its stored type. Raise Mixed if they do not fit."""
    if new.fields and known.name in (new.name, "null"):
        fields = {name: _conformed(field, known.fields.get(name, NULL)) for name, field in new.fields.items()}
        return nested(new.name, fields)
    if known.name == "null":
        return _DOUBLE if new.name == "int" else new  # JSON does not say whether 12 is followed by 12.5.
    if new.name in (known.name, "null") or known.name == "json":
        return known
    if new.name not in _HOLDS.get(known.name, ()):
        raise Mixed
    return new if known.name == "string" else known  # Digits are written as plain strings.


def _holds(known: ColumnType, new: ColumnType) -> bool:
    with suppress(Mixed):
        _conformed(new, known)
        return True
    return False


def _merged(known: ColumnType, new: ColumnType) -> ColumnType:
    """Return `known` with the fields and types that only `new` has."""
    if known.name == "null":
        return new
    if not new.fields:
        return known
    added = {name: _merged(known.fields.get(name, NULL), field) for name, field in new.fields.items()}
    return nested(known.name, known.fields | added)


def _fitted(value: Any, known: ColumnType, path: str, unfit: Unfit) -> Any:
    """Return a value that the column holds. Put the parts for which there is none into `unfit`."""
    if type(value) is dict and known.name == "struct":
        fields = known.fields
        return {name: _fitted(item, fields.get(name, NULL), f"{path}.{name}", unfit) for name, item in value.items()}
    with suppress(*UNWRITABLE):
        if _holds(known, inferred([value])):
            return value
        if known.name == "string":
            return plain_json(value).decode().strip('"')
    unfit[path] = value
    return None


def _encoded(kind: ColumnType) -> Any:
    if kind.name == "struct":
        return {name: _encoded(field) for name, field in kind.fields.items()}
    return [_encoded(kind.fields["item"])] if kind.name == "list" else kind.name


def _decoded(content: Any) -> ColumnType:
    match content:
        case dict():
            return nested("struct", {name: _decoded(field) for name, field in content.items()})
        case [item]:
            return nested("list", {"item": _decoded(item)})
        case str():
            return ColumnType(content)
    raise ValueError(f"{content!r:.50} is not a type")
