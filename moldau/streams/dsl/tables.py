"""Builds the steps that read a topic as a table, or join two tables. Does not import polars.

A join of two tables always combines their current rows. A join by foreign key needs two operators, because a row and
its match are in different partitions:

    left ──by foreign key──> `MatchNode` ──by the left key──> `ForeignKeyJoinNode`
    right ─────by key─────────┘                left ──by key────┘
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import Any

import msgspec

from moldau.streams.dsl.join_results import result_type
from moldau.streams.dsl.key_types import check_key_types
from moldau.streams.dsl.merging import registered_name
from moldau.streams.dsl.operator_traits import COPIED, KeyOrigin, Metadata, QueriedRows
from moldau.streams.dsl.stream_joins import JoinOptions, join_key
from moldau.streams.dsl.topology import InputNode, OperatorInput, OperatorNode, SourceNode, Step, add_table
from moldau.streams.dsl.values.expressions import Expr, fields_of
from moldau.streams.dsl.values.schema import FieldType, ValueType, value_type

_NAME_MAX = 130  # limits the base of a default step name, to leave room for a suffix
_OPTIONAL = {"inner": (False, False), "left": (False, True), "right": (True, False), "outer": (True, True)}

Register = Callable[[str], None]


@dataclass(frozen=True, eq=False)
class LatestRowsNode(OperatorNode):
    """Keeps the latest value of each key, so that an update can retract the previous value."""

    topic: str
    row: ValueType

    metadata = Metadata.STORED
    is_immediate = True
    stores_topic_rows = True
    lists_all_rows = True
    selectors = ()
    queried_as = QueriedRows()
    key_origin = KeyOrigin.RECORD_KEY
    field_origins = COPIED

    @property
    def shape(self) -> str:
        return f"the latest values of {self.topic}"

    def __str__(self) -> str:
        return f"table {self.name}"


@dataclass(frozen=True, eq=False)
class TableJoinNode(OperatorNode):
    """Describes a join of two tables by key. `row` is the type of its results."""

    sides: tuple[ValueType, ValueType]
    row: ValueType
    how: str
    combine: Callable[[Any, Any], Any]
    on: Sequence[Expr]

    state_format = " in the format of version 0.5"
    is_immediate = True
    lists_all_rows = True
    queried_as = QueriedRows()
    key_origin = KeyOrigin.RECORD_KEY
    field_origins = COPIED

    @property
    def optional(self) -> tuple[bool, bool]:
        """For the left and the right side, whether a result may lack that side's row."""
        return _OPTIONAL[self.how]

    @property
    def shape(self) -> str:
        return f"the {self.how} join of tables on {_keys_text(self.on)}"

    @property
    def selectors(self) -> Iterable[Any]:
        return self.on

    def key_columns(self, sent: InputNode) -> Iterable[str]:
        """Return the columns of the foreign key for the left side. The join evaluates it again to retract a row."""
        return (name for expr in (self.on if sent.index == 0 else sent.by) for name in fields_of(expr))

    def __str__(self) -> str:
        return f"{'' if self.how == 'inner' else f'{self.how} '}join {self.name}: tables on {_keys_text(self.on)}"


class ForeignKeyJoinNode(TableJoinNode):
    """Describes the last step of a foreign-key join, which combines each left row with its `Match`."""

    def input_reader(self, step: Step) -> Step:
        """Return the step that finds the matches. It reads both tables, while this step gets encoded right rows."""
        return step.inputs[1].step


@dataclass(frozen=True, eq=False)
class MatchNode(OperatorNode):
    """Describes the first step of a foreign-key join, which finds the right row for each left key."""

    on: Sequence[Expr]

    state_format = " in the format of version 0.5"
    metadata = Metadata.OWN
    is_immediate = True
    field_origins = COPIED

    @property
    def shape(self) -> str:
        return f"the matches on {_keys_text(self.on)}"

    @property
    def selectors(self) -> Iterable[Any]:
        return self.on

    def __str__(self) -> str:
        return f"match {self.name}: on {_keys_text(self.on)}"


class Match(msgspec.Struct, array_like=True):
    """The result of looking up a foreign key. `row` is the right table's encoded row, or None."""

    foreign_key: bytes
    row: bytes | None


def _keys_text(on: Sequence[Expr]) -> str:
    return ", ".join(map(repr, on)) or "key"


def read_table(source: SourceNode, value: ValueType, name: str, register: Register) -> tuple[Step, Step]:
    """Build the steps that read a topic as a table. Return the source step and the table step.

    Unlike a stream's source, this source passes tombstones on.
    """
    root = Step(source, value, is_table=True)
    node = LatestRowsNode(registered_name(name, f"{source.topic[:_NAME_MAX]}-table", register), source.topic, value)
    return root, add_table(node, value, [OperatorInput(root, is_timed=False)])


def feeds_only_latest_rows(source: Step) -> bool:
    """Return whether a source's records go directly to a keyed table, and nowhere else."""
    receivers = (step.what for step in source.next)
    return all(isinstance(port, InputNode) and isinstance(port.operator.what, LatestRowsNode) for port in receivers)


def join_tables(left: Step, right: Step, options: JoinOptions, register: Register) -> Step:
    """Add the join of two tables, by key or by foreign key."""
    how = options.how
    if how not in _OPTIONAL:
        raise ValueError(f"how must be 'inner', 'left', 'right' or 'outer', not {how!r}")
    by, kinds = join_key(options.on, left.value)
    if by and how not in ("inner", "left"):
        raise ValueError(
            f"a join by foreign key must be 'inner' or 'left', not {how!r}: its rows have the left table's keys"
        )
    if FieldType.BOOL in kinds and len(kinds) == 1:
        raise TypeError(f"{by[0]!r} cannot be a foreign key: its type is bool")
    check_key_types(left, kinds, right)
    row, combine = result_type(left.value, right.value, how, options.prefix)
    name = registered_name(options.name, f"{left.label}-{right.label}-join"[-_NAME_MAX:], register)
    node = (ForeignKeyJoinNode if by else TableJoinNode)(name, (left.value, right.value), row, how, combine, by)
    if by:
        matching = MatchNode(registered_name(f"{name}-matches", "", register), by)
        keys = OperatorInput(left, by, (), keeps_null_keys=True, is_timed=False)
        right = add_table(matching, value_type(Match), [keys, OperatorInput(right, is_timed=False)])
    return add_table(node, row, [OperatorInput(side, is_timed=False) for side in (left, right)])
