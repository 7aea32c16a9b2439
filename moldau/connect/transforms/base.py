"""The record that transforms work on, and the base classes of transforms and predicates."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Any, NamedTuple

import msgspec

from moldau.connect.records import SameKeyRecords, Schema
from moldau.connect.settings import declared, parse_settings


class TransformFailed(ValueError):
    """A record that a transform cannot handle. errors.tolerance decides what happens to it."""


class Record(msgspec.Struct, gc=False):
    """A record of a source or for a sink. A struct is a dict; `moldau.connect.records` lists the other types."""

    topic: str
    value: Any  # None: a tombstone
    key: Any = None
    timestamp: int | None = None  # milliseconds since 1970; most sources leave it to the producer
    headers: Sequence[tuple[str, bytes | None]] = ()
    value_schema: Schema | None = None
    key_schema: Schema | None = None
    partition: int | None = None  # in a source, None means by the key; in a sink, a change has no effect
    offset: int | None = None  # None in a source; a change has no effect

    def replace(self, **changes: Any) -> Record:
        """A new record with these attributes changed. It shares the others with this one."""
        return msgspec.structs.replace(self, **changes)

    def header(self, name: str) -> bytes | None:
        """The value of the last header with this name, or None."""
        return next((value for each, value in reversed(self.headers) if each == name), None)


Outcome = Record | list[Record] | None


class NamedField(NamedTuple):
    """A field that a setting names."""

    name: str
    is_glob: bool = False
    is_nested: bool = False  # whether a dotted name also finds a field within a struct
    has_parts: bool = False  # whether `user` also finds `user.email`


class _Configured:
    named_fields: Sequence[NamedField] = ()  # the chain warns of those that no record has

    def __init__(self, settings: Mapping[str, str]) -> None:
        """Raises BadSettings."""
        self.settings: Mapping[str, Any] = parse_settings(declared(type(self)), settings, type(self).__name__)

    def prepare(self) -> None:
        """Check the settings and set up state. Raises BadSettings. Also called for validation, so open nothing."""


class Transform(_Configured, ABC):
    """One step of a chain. It declares its settings with `Setting`.

    Each run of a task has its own instance, which sees each record of that run once, in order.
    """

    takes_json = False  # whether `apply_same_key` is faster for `JsonValues` than for dicts, with the same result
    # What it does to the fields of all values alike, if that is all it does. See `json_columns`.
    reshape: Callable[[dict[str, Any], str], dict[str, Any]] | None = None
    removes_data = False  # whether it drops, masks or redacts
    filters = False  # whether it drops or routes records, so that it must not decide for each piece of a value
    parses = False  # whether its results are log records, whose fields must not stop a sink
    masks_copies = False  # whether it treats log records differently from others
    removed_by_name: Collection[str] = ()  # the fields that it drops or masks
    old_and_new_names: Sequence[tuple[str, str]] = ()  # of the fields that it renames
    added_fields: Collection[str] = ()  # those that it sets by name
    constant_fields: Collection[str] = ()  # those that it sets to something that is not from the value
    changed_fields: Collection[str] = ()  # those that it may give another value
    parsed_fields: Collection[str] = ()  # those whose text it makes other fields of
    inputs: Mapping[str, Collection[str]] = {}  # the fields that each added field is computed from

    # Set by the chain, after `prepare`.
    later_fields: Collection[str] = ()  # the names that the steps after it use
    later_removed: Collection[str] = ()  # those of them that they drop or mask
    earlier_added: Collection[str] = ()  # the fields that the steps before it set by name
    earlier_parsed: Collection[str] = ()  # and those that they parse
    earlier_inputs: Mapping[str, Collection[str]] = {}  # their `inputs`
    changes_removed: Collection[str] = ()  # those of `changed_fields` that a later step removes
    earlier_values: Mapping[int, Sequence[tuple[str, Any]]] = {}  # what such fields were, by a current record's id()
    former_names: Mapping[str, str] = {}  # the parser's name of each field that an earlier step renames
    gets_log_records = False  # whether the current records were log records before the earlier steps changed them

    def __init__(self, settings: Mapping[str, str], *, on_key: bool = False) -> None:
        super().__init__(settings)
        self.on_key = on_key  # whether its type ends with $Key
        self.counts: Counter[str] = Counter()  # exported as the task's counters `transforms.NAME.COUNTER`
        self.masked_keys: set[str] = set()  # what it has made of the keys of a log source in this batch
        self.redacted_keys: dict[str, str] = {}  # and of other keys, which may also be a log source's
        self.prepare()

    @abstractmethod
    def apply(self, record: Record) -> Outcome:
        """Return a record, a list of records, or None to drop it. Any exception rejects the record.

        Assign to the record's attributes freely. Replace its key, value and headers instead of changing them in place:
        other records may share them.
        """

    def removes(self, name: str) -> bool:
        """Return whether it drops or masks this field, and masks its copies. The name may be a former one."""
        del name
        return False

    def apply_same_key(self, records: SameKeyRecords) -> SameKeyRecords | None:
        """A shortcut for `apply` on records that have only a topic, a key and values. It may drop some, but add none.

        If it returns None or raises, `apply` gets each record, so it must not have changed any state by then.
        """
        del records
        return None


class Predicate(_Configured, ABC):
    """Selects the records that a transform applies to."""

    def __init__(self, settings: Mapping[str, str]) -> None:
        super().__init__(settings)
        self.prepare()

    @abstractmethod
    def test(self, record: Record) -> bool:
        """Whether the record matches. Any exception rejects the record."""
