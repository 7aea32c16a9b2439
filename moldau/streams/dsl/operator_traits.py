"""Defines the values with which a kind of operator describes itself; see `OperatorNode`. Does not import polars."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from enum import Enum, auto
from types import MappingProxyType
from typing import NamedTuple

from moldau.streams.dsl.aggregates import Aggregate
from moldau.streams.dsl.values.schema import FieldType

# These are the `field_origins` of an operator that computes no field, and only copies the fields of its inputs.
COPIED: Mapping[str, Aggregate | None] = MappingProxyType({})


class Lookup(Enum):
    """Says which rows of the table at input 1 the records of input 0 look up."""

    VERSIONS = auto()  # the row that was valid at a record's time
    CURRENT = auto()  # the row that the table has when the record is processed


class TimeWait(Enum):
    """Says which partitions hold back an operator's results while their event time lags."""

    NONE = auto()
    EACH_SOURCE = auto()  # a partition that lags behind others of its topic
    ALL_SOURCES = auto()  # a partition that lags behind any other, because each input waits for the others


class Metadata(Enum):
    """Says where the timestamps and headers of an operator's results come from; see `row_metadata`."""

    CLOCK = auto()  # A table's rows have a wall-clock time that is not stored, so later steps must not depend on it.
    STORED = auto()  # They come from the input. The operator stores them with each row, if later steps read them.
    PASSED = auto()  # They come from the input, and so do those of a retraction.
    OWN = auto()  # The operator sets them in a way that needs neither a check nor stored input metadata.


class Writes(Enum):
    """Says how the changes that a table emits in one commit are reduced before they are written to a topic."""

    NET = auto()  # Only the net change of each row is written.
    REPEATED = auto()  # This is like NET, but several writes may have the same key. Only the last one counts.
    ALL = auto()  # Every change is written.


class Remembers(Enum):
    """Says how an operator's state depends on the input records that it has processed."""

    ROWS = auto()  # The state may hold the values of any earlier record.
    EFFECTS = auto()  # The state may depend on any earlier record, but does not hold its value.
    RECENT_ROWS = auto()  # The state holds records only until event time has passed them.
    NOTHING = auto()  # Records only wait in the operator, unless its step is a table.


class KeyOrigin(Enum):
    """Says which input data the keys of an operator's results may reveal."""

    UNKNOWN = auto()
    RECORD_KEY = auto()  # the key of an input record
    GROUP_KEY = auto()  # the key by which the input is repartitioned
    CONTENT = auto()  # any field of the row


class QueriedRows(NamedTuple):
    """Says that queries find one row under each record key, provided that the step is a table."""


class QueriedResults(NamedTuple):
    """Says that queries find stored results by `key_fields`. Results with windows are kept for `keep_ms`."""

    key_fields: tuple[str, ...]
    is_by_key: bool = False  # whether a row is in the partition of its record key
    window_ms: int | None = None
    keep_ms: int | None = None


class QueriedState(NamedTuple):
    """Says that queries find a user's state by a key. `by` describes the key, and `kinds` has its types."""

    by: str
    kinds: Sequence[FieldType]
