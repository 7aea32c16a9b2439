"""The record that transforms work on, and the base classes of transforms and predicates."""

from __future__ import annotations

import logging
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Any, NamedTuple

import msgspec

from moldau.connect.part_copies import PartCopy
from moldau.connect.records import SameKeyRecords, Schema
from moldau.connect.settings import declared, parse_settings
from moldau.core.base.log_limiter import LogLimiter
from moldau.serialization.changes.snapshot_marks import Deletes

logger = logging.getLogger("moldau.connect")


class TransformFailed(ValueError):
    """Raised by a transform for a record that it cannot handle. `errors.tolerance` decides what happens then."""


class Record(msgspec.Struct, gc=False):
    """A record as transforms and predicates see it: after a source has read it, or before a sink writes it.

    Attributes:
        topic: The name of the topic. Change it to route the record.
        value: The value, of the types that `SourceRecord` lists. A struct is a dict, and None is a tombstone.
        key: The key.
        timestamp: The time in epoch milliseconds. Most sources leave it None, which means the time of writing.
        headers: The headers, as pairs of name and value.
        value_schema: The type of the value, or None.
        key_schema: The type of the key, or None.
        partition: The partition. In a source, None means partitioning by key. In a sink, a change has no effect.
        offset: The record's offset in a sink, or None in a source. A change has no effect.
    """

    topic: str
    value: Any
    key: Any = None
    timestamp: int | None = None
    headers: Sequence[tuple[str, bytes | None]] = ()
    value_schema: Schema | None = None
    key_schema: Schema | None = None
    partition: int | None = None
    offset: int | None = None

    def replace(self, **changes: Any) -> Record:
        """Return a copy of the record with some attributes changed. It shares the other values with this record.

        Args:
            **changes: The new values, by the name of their attribute.
        """
        return msgspec.structs.replace(self, **changes)

    def header(self, name: str) -> bytes | None:
        """Return the value of the last header with a name, or None if there is none.

        Args:
            name: The name of the header.
        """
        return next((value for key, value in reversed(self.headers) if key == name), None)


Outcome = Record | list[Record] | None


class NamedField(NamedTuple):
    """A record field whose name appears in a transform's settings."""

    name: str
    is_glob: bool = False
    is_nested: bool = False  # whether a dotted name also finds a field within a struct
    has_parts: bool = False  # whether `user` also finds `user.email`


class _Configured:
    """The base of transforms and predicates, which parses their declared settings."""

    named_fields: Sequence[NamedField] = ()  # a warning is logged if one of these fields occurs in no record

    def __init__(self, settings: Mapping[str, str]) -> None:
        """Parse the declared settings, and raise BadSettings if any is invalid."""
        self.settings: Mapping[str, Any] = parse_settings(declared(type(self)), settings, type(self).__name__)

    def prepare(self) -> None:
        """Check the combination of settings, and set up state. The constructor calls it.

        It is also called to validate a configuration, so do not open anything here.

        Raises:
            BadSettings: The settings conflict with each other.
        """


class Transform(_Configured, ABC):
    """The base class of transforms, which change, route, split or drop single records.

    Declare settings as class attributes with `Setting`, and implement `apply`. Each run of a task has its own instance,
    which sees each record of that run once, in order. Attributes that are not listed are internal.

    Args:
        settings: The transform's own settings as text, by name.
        on_key: Whether its type in the configuration ends with `$Key`. The value is kept in `self.on_key`.

    Attributes:
        counts: Counters that are exported as the task's metrics `transforms.NAME.COUNTER`.

    Raises:
        BadSettings: A setting is unknown, missing or not valid.

    Example:
        >>> class AddRegion(Transform):
        ...     region = Setting("region", str, doc="The region to add to each value.")
        ...
        ...     def apply(self, record):
        ...         return record.replace(value={**record.value, "region": self.region})
        >>> AddRegion({"region": "eu"}).apply(Record("users", {"id": 7})).value
        {'id': 7, 'region': 'eu'}
    """

    # Whether to pass undecoded `JsonValues` to `apply_same_key`. Set it if that is faster than passing dicts and gives
    # the same result.
    takes_json = False
    # A function that applies the transform to whole columns. It is set only if the transform changes the fields of
    # every value in the same way, and changes nothing else. See `json_columns`.
    reshape: Callable[[dict[str, Any], str], dict[str, Any]] | None = None
    removes_data = False  # whether it drops, masks or redacts fields
    # Whether it drops or routes records. If a long line was split into several records, all of them are treated alike.
    filters = False
    # Whether the transform can handle rows that a snapshot sends again. Set it to False if the transform would make
    # such a row look like a new event.
    takes_repeated_rows = True
    named_columns: Sequence[str] = ()  # the database columns that are mentioned in its settings
    keeps_values = False  # whether each column of a captured row keeps its name and value
    # Whether it produces parsed log lines. If a sink cannot store a field of such a line, it omits the field and goes
    # on.
    parses = False
    # Whether the transform also masks a removed value where it occurs in other fields. If so, the caller must set
    # `gets_log_records`.
    masks_copies = False
    removed_by_name: Collection[str] = ()  # the fields that it drops or masks
    hidden_fields: Sequence[NamedField] = ()  # the fields that it drops, masks or redacts in its key or value
    old_and_new_names: Sequence[tuple[str, str]] = ()  # a pair for each field that it renames
    added_fields: Collection[str] = ()  # the fields that it sets by name
    constant_fields: Collection[str] = ()  # the fields that it sets independently of the record's value
    # The added fields that describe the event, such as its offset. They differ if a row is captured twice.
    event_fields: Collection[str] = ()
    changed_fields: Collection[str] = ()  # the fields that it may give another value
    parsed_fields: Collection[str] = ()  # the fields whose text it parses into other fields
    inputs: Mapping[str, Collection[str]] = {}  # the fields that each added field is computed from
    part_copies: Collection[PartCopy] = ()  # the other places to which it copies data, such as the key or a header
    moves_fields = False  # whether it changes how the value's fields are nested

    # The following attributes describe the other transforms (steps) of the connector. They are set after `prepare`.
    later_fields: Collection[str] = ()  # the field names that later steps use
    later_removed: Collection[str] = ()  # the fields that later steps drop or mask
    earlier_added: Collection[str] = ()  # the fields that the steps before it set by name
    earlier_parsed: Collection[str] = ()  # the fields that earlier steps parse
    earlier_inputs: Mapping[str, Collection[str]] = {}  # the `inputs` of earlier steps
    changes_removed: Collection[str] = ()  # the `changed_fields` that a later step removes
    # Used to mask the original value of a field that an earlier step has changed. Maps a record's id() to field names
    # and their original values.
    earlier_values: Mapping[int, Sequence[tuple[str, Any]]] = {}
    # Set while a batch has excerpts of messages. It collects each message in which the transform has only masked the
    # values of other fields, with the result.
    masked_messages: dict[str, str] | None = None
    # Maps a record's id() to the dotted names of its excerpts, which are searched for copies like `message`.
    excerpt_fields: Mapping[int, Collection[str]] = {}
    former_names: Mapping[str, str] = {}  # the original name of each parsed field that an earlier step renames
    gets_log_records = False  # whether the current records entered the first step as parsed log lines

    def __init__(self, settings: Mapping[str, str], *, on_key: bool = False) -> None:
        super().__init__(settings)
        self.on_key = on_key  # whether its type ends with $Key
        self.counts: Counter[str] = Counter()  # exported as the task's counters `transforms.NAME.COUNTER`
        # A log source's keys name a file or sender. These are the masked forms of such keys in this batch.
        self.masked_keys: set[str] = set()
        self.redacted_keys: dict[str, str] = {}  # other keys that were redacted in this batch: old -> new
        self._log_limiter = LogLimiter(logger)
        self.prepare()

    def _report_loss(self, what: str) -> None:
        """Count and log that the transform has lost data, in a case where Kafka Connect loses it too.

        `what` describes the loss, and must not quote a record.
        """
        self.counts["lossy_results"] += 1
        self._warn_of_loss(what)

    def _warn_of_loss(self, what: str) -> None:
        if what not in self._log_limiter.logged:
            self._log_limiter.warn("%s %s, as in Java. This is logged only once.", type(self).__name__, what, key=what)

    @abstractmethod
    def apply(self, record: Record) -> Outcome:
        """Transform one record. Any exception rejects the record, and `errors.tolerance` decides what happens then.

        Args:
            record: The record. You may assign to its attributes. Replace its key, value and headers instead of changing
                them in place, because other records may share them. If you change the fields of a value, update its
                schema too.

        Returns:
            The resulting record, a list of records, or None to drop it.
        """

    def removes(self, name: str) -> bool:
        """Return whether the transform drops or masks a field, and masks its value in other fields too.

        For internal use.

        Args:
            name: The name of the field, which may be one that it had before a rename.
        """
        del name
        return False

    def hide_nested_fields(self) -> None:
        """Let the dotted names of the fields to hide also find nested fields, if they do not yet.

        For internal use.
        """
        return

    def keeps_field(self, record: Record, name: str) -> bool:
        """Return whether a column of a captured row is sure to keep its name and its value.

        For internal use.

        Args:
            record: The record, before the transform.
            name: The column's field.
        """
        del record, name
        return self.keeps_values

    def deletes_after(self, forms: Deletes) -> Deletes | None:
        """Return the forms (events, tombstones) that deletes have after the transform, or None if that varies.

        For internal use.

        Args:
            forms: Whether deletes reach the transform as events, as tombstones, or as both.
        """
        return None if self.filters else forms

    def apply_same_key(self, records: SameKeyRecords) -> SameKeyRecords | None:
        """Transform a whole batch at once, as a shortcut for `apply`. It may drop records, but not add any.

        For internal use.

        Args:
            records: Records that differ only in their values.

        Returns:
            The resulting records, or None to have `apply` called for each. An exception has the same effect as None, so
            in both cases no state may have changed.
        """
        del records
        return None


class Predicate(_Configured, ABC):
    """The base class of conditions that select the records to which a transform applies.

    Declare settings as class attributes with `Setting`, and implement `test`.

    Args:
        settings: The predicate's own settings as text, by name.

    Raises:
        BadSettings: A setting is unknown, missing or not valid.

    Example:
        >>> class HasKey(Predicate):
        ...     def test(self, record):
        ...         return record.key is not None
        >>> HasKey({}).test(Record("users", {"id": 7}))
        False
    """

    def __init__(self, settings: Mapping[str, str]) -> None:
        super().__init__(settings)
        self.prepare()

    @abstractmethod
    def test(self, record: Record) -> bool:
        """Return whether a record matches. Any exception rejects the record.

        Args:
            record: The record, which the predicate must not change.
        """
