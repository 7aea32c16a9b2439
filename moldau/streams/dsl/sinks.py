"""Builds the steps that write to topics. Does not import polars.

The rows of a re-keyed table are first repartitioned by their new key. Otherwise one partition's tombstone for a key
could overwrite the row that another partition has just written with that key:

    `EncodeNode` ──by the new key──> `OutputKeysNode` ──> `SinkNode` or `RouteNode`

Values are encoded first, so repartitioning does not change the bytes that the topic gets.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, replace
from datetime import timedelta

from moldau.streams.dsl.key_formats import check_key_format
from moldau.streams.dsl.key_types import check_key_order
from moldau.streams.dsl.merging import registered_name
from moldau.streams.dsl.operator_traits import COPIED, Metadata, Writes
from moldau.streams.dsl.stateless import FieldsKeyNode, RouteNode, Selector, checked_selector
from moldau.streams.dsl.topology import (
    REGISTRY_FORMATS,
    NewTopic,
    OperatorInput,
    OperatorNode,
    SinkNode,
    StatelessNode,
    Step,
    add_operator,
    checked_format,
    checked_name,
)
from moldau.streams.dsl.values.schema import FieldType, value_type
from moldau.streams.dsl.windows import milliseconds

TOPIC_END = b"\0"


@dataclass(frozen=True, eq=False)
class EncodeNode(StatelessNode):
    """Describes a step that encodes values for `output` before they are repartitioned.

    If the topic is chosen per record (a route), each value is prefixed with its topic name and TOPIC_END. `sinks` then
    holds the topics that the route may choose.
    """

    output: SinkNode | RouteNode
    sinks: Sequence[SinkNode]

    def selectors(self) -> Iterable[Selector]:
        return self.output.selectors() if isinstance(self.output, RouteNode) else ()

    def fields_read(self, *_: object) -> None:
        """Return None, which means that this step needs whole values instead of single fields."""

    def __str__(self) -> str:
        return f"encode as {self.output.format}"


@dataclass(frozen=True, eq=False)
class OutputKeysNode(OperatorNode):
    """Tracks which rows currently have each output key. A key gets a tombstone when no row has it.

    This step may be added to an existing program, so it must work without having seen the table's earlier rows.
    """

    is_routed: bool

    takes_row_keys = True
    metadata = Metadata.OWN
    writes = Writes.ALL
    forwards_changes = True
    is_immediate = True
    lists_all_rows = False  # Its state may lack the rows from before an upgrade.
    may_start_empty = True
    field_origins = COPIED

    @property
    def shape(self) -> str:
        """A description of this step's state. It is stored to detect edits of the program.

        "Routed topics" are output topics that are chosen per record.
        """
        return f"the rows of {'routed topics' if self.is_routed else 'a topic'} by their keys"

    def __str__(self) -> str:
        return f"keep {self.name} for tombstones"


def add_sink(
    step: Step, topic: str | Selector, topics: Sequence[str], options: SinkNode, register: Callable[[str], None]
) -> None:
    """Check the arguments of `Stream.to`, and add the steps that write to the output topics.

    `options` is a template that is copied for each topic.
    """
    form = options.format
    key_format = options.key_format
    key_type = options.key_type
    if checked_format(form, step.value) in REGISTRY_FORMATS and step.value.schema.is_open:
        raise TypeError(f"no {form} schema can be derived for a plain dict: declare its fields, or select() them")
    if options.tombstones and not (isinstance(topic, str) and step.has_source_keys):
        raise ValueError("tombstones=True needs one topic, and all earlier steps must be stateless and keep the key")
    check_key_format(key_format, key_type)
    check_key_order(step, key_type)
    is_encoded = step.follows_table and step.is_rekeyed
    options = replace(options, is_encoded=is_encoded)
    output: SinkNode | RouteNode
    if isinstance(topic, str):
        if topics:
            raise ValueError("topics= applies only if a function or an expression chooses the topic")
        output = replace(options, topic=checked_name(topic, "a topic"))
    else:
        _check_route(options, topics)
        output = RouteNode(checked_selector(topic, step, "to", FieldType.STR), form, key_format, key_type, is_encoded)
    sinks = [replace(options, topic=checked_name(name, "a topic")) for name in dict.fromkeys(topics)]
    source = _add_output_keys(step, EncodeNode(output, sinks), register) if is_encoded else step
    last = source.then(output, step.value)
    for sink in sinks:
        last.then(sink, step.value)


def created_topic(
    step: Step, partitions: int | None, retention: timedelta | None, *, create: bool, tombstones: bool
) -> NewTopic | None:
    """Return the settings for creating the topic of `Stream.to`. Return None if its option `create` is not set."""
    if partitions is not None and not (create and isinstance(partitions, int) and partitions > 0):
        raise ValueError(f"partitions={partitions!r} must be a positive number, and needs create=True")
    is_table = step.is_table or (step.follows_table and step.is_rekeyed)
    if retention is not None and (is_table or not create):
        raise ValueError("retention needs create=True, and does not apply to a table: a table's topic keeps all rows")
    retention_ms = -1 if retention is None else milliseconds(retention, "retention")
    has_row_keys = is_table or _has_chosen_keys(step) or tombstones
    return NewTopic(partitions, is_table, has_row_keys, retention_ms) if create else None


def _has_chosen_keys(step: Step) -> bool:
    """Return whether the program has set the record keys since its last stateful step."""
    if isinstance(step.what, StatelessNode) and not step.what.keeps_key:
        return not isinstance(step.what, FieldsKeyNode) or bool(step.what.fields)
    return step.is_rekeyed and step.previous is not None and _has_chosen_keys(step.previous)


def _check_route(options: SinkNode, topics: Sequence[str]) -> None:
    """Check `topics` for an output that chooses a topic per record. Raise an error if it is needed but missing."""
    if isinstance(topics, str):
        raise TypeError(f"topics must be a list of names, not {topics!r}")
    if options.new_topic is not None and not topics:
        raise ValueError("create=True needs topics=[...], because topics are created at the start")
    for name, form in ("format", options.format), ("key_format", options.key_format):
        if form in REGISTRY_FORMATS and not topics:
            raise ValueError(f"{name}={form!r} needs topics=[...], because schemas are registered at the start")


def _add_output_keys(source: Step, encode: EncodeNode, register: Callable[[str], None]) -> Step:
    """Add the steps that encode a re-keyed table's rows and track them by key. Return the last step."""
    output = encode.output
    label = output.topic if isinstance(output, SinkNode) else f"{source.label}-route"
    node = OutputKeysNode(registered_name("", f"{label}-keys"[-140:], register), isinstance(output, RouteNode))
    encoded = source.then(encode, value_type(bytes))
    sent = OperatorInput(encoded, keeps_null_keys=True, is_timed=False)
    step = add_operator(node, encoded.value, [sent], is_updating=True)
    step.is_table = True
    return step
