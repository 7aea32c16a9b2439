"""Computes fingerprints (hashes) to detect edits of a program. Also builds the manifest, in which they are stored.

Each step has two fingerprints, which also cover its upstream steps:

    logic      covers everything that affects the step's output
    meaning    covers only the code whose change would invalidate downstream state

A stream's records are never retracted, so an edit of its steps can simply apply to future records. A table is
different: downstream state still holds what the old code computed for each row. Therefore the `meaning` fingerprint
includes every step that follows a table or other updatable results.

Each fingerprint has a second variant that ignores unused fields. Steps are identified by the names under which they
store their state; see `renames`.
"""

from __future__ import annotations

import dataclasses
import hashlib
import re
from collections.abc import Callable, Iterable, Mapping
from enum import Enum
from functools import cache, partial
from typing import Any, get_origin

from moldau.streams.aggregation.partial.partial_aggregates import Aggregator
from moldau.streams.columnar.row_formats import row_format
from moldau.streams.dsl.captured_tables import captured_row
from moldau.streams.dsl.final_results import FinalResultsNode
from moldau.streams.dsl.plan import JoinPlan, OperatorPlan
from moldau.streams.dsl.stateless import BranchArm, BranchNode, PeekNode, SelectNode
from moldau.streams.dsl.stream_joins import JoinBound
from moldau.streams.dsl.time_rules import Timing
from moldau.streams.dsl.topology import (
    AggregationNode,
    InputNode,
    JoinNode,
    LateNode,
    OperatorNode,
    SourceNode,
    Step,
    async_kind,
    needs_retractions,
)
from moldau.streams.dsl.values.column_functions import ColumnFunctionExpr
from moldau.streams.dsl.values.expressions import Expr, LiteralExpr, OperationExpr
from moldau.streams.dsl.values.schema import FieldType, ValueType
from moldau.streams.dsl.windowing import aggregation_of
from moldau.streams.editing.column_edits import new_layout
from moldau.streams.editing.field_use import FieldUse, has_independent_fields, renamed_fields
from moldau.streams.editing.manifest import Manifest, StoredOutput, StoredStage
from moldau.streams.editing.program_graph import ProgramGraph, Stage, is_updated, topics_of
from moldau.streams.engine.frontiers import flow_name
from moldau.worker.fingerprints.code_fingerprints import function_fingerprint, type_fingerprint
from moldau.worker.fingerprints.type_structure import class_options

# These node fields are left out of fingerprints, because they affect no result or are derived from other fields.
_IGNORED = frozenset(
    {"errors", "dead_letters", "idle_ms", "keep_ms", "late_records", "passes_revisions", "history_ms", "history_rows"}
    | {"concurrency", "timeout_ms", "retries", "combine", "output", "text", "is_named", "partitioned_by_key"}
    | {"snapshot_wait_ms", "new_topic", "checks_times", "time_lead_ms", "batching"}
)
# These node fields are only part of the `logic` fingerprint, because changing them leaves stored state valid.
_LOGIC_ONLY = frozenset({"timing", "grace_ms", "ttl_ms", "early_ms", "emits_each", "ahead_ms"})
# In the text of a step, this marks the parts that are filled in later.
_PLACEHOLDER = re.compile(r"<moldau (name|reader|type) ([^>]*)>")
_PLACE = " in the partitions of "


class ProgramFingerprints:
    """Computes a program's fingerprints. Its functions and types are analyzed only once."""

    def __init__(self, graph: ProgramGraph) -> None:
        self.template = cache(self._template)
        self.copy_text = cache(_copy_text)
        self.use_graph(graph)

    def use_graph(self, graph: ProgramGraph) -> None:
        """Switch to another form of the same program. The steps that were already analyzed keep their fingerprints."""
        self.graph = graph
        self.fields = FieldUse(graph)
        classes = filter(has_independent_fields, self.fields.declared)
        self.classes = {type_fingerprint(cls): cls for cls in classes}

    def used_by(self, ends: list[Step], names: Mapping[str, str]) -> _Fingerprints:
        """Return fingerprints that cover only the fields used by `ends` and the steps before them."""
        stateless = {name: "" for name, join in self.graph.plan.joins.items() if not topics_of(join)}
        return _Fingerprints(self, {**names, **stateless}, self.fields.read_by(self.graph.before(ends)))

    def output_logic(self) -> str:
        """Return one fingerprint of all steps that lead to any output.

        The program's stored description (its manifest) cannot be used instead, because it has no fingerprints for most
        stream outputs.
        """
        logic = _Fingerprints(self, {}).logic
        return _digest([logic(sink) for sinks in self.graph.sinks.values() for sink in sinks])

    def is_same(self, stage: Stage, old: StoredStage, names: Mapping[str, str]) -> bool:
        """Return whether a stage computes the same as the stored stage `old`.

        `names` maps the current names of steps to the names under which their state is stored.
        """
        step = stage.step
        if old.shape.partition(_PLACE)[:2] != _shape(stage).partition(_PLACE)[:2] or old.lacks(_stored_fields(stage)):
            return False
        is_equal = old.logic == _Fingerprints(self, names).logic(step)
        return is_equal or old.used[1] == self.used_by([step], names).logic(step)

    def _template(self, step: Step, ignored: frozenset[str], *, omits_passed: bool) -> str:
        """Return the text from which a step's fingerprint is made, with placeholders for names and types.

        With `omits_passed`, the text leaves out the fields that a `select` step copies unchanged.
        """
        what: object = step.what
        if isinstance(what, InputNode):
            what = what.by
        elif isinstance(what, BranchNode):
            what = None
        elif isinstance(what, BranchArm):  # an arm depends on its own condition and on the earlier arms
            arms = self.graph.inputs[step][0].next
            what = [arm.what for arm in arms[: arms.index(step) + 1]]
        elif isinstance(what, SelectNode) and omits_passed:
            what = dataclasses.replace(what, passed=renamed_fields(what))
        return _text([what, step.value], ignored, [sent.value.type for sent in self.graph.inputs[step] or [step]])


def program_manifest(graph: ProgramGraph, program: ProgramFingerprints | None = None) -> Manifest:
    """Build a program's manifest, with the fingerprints of all its stages and outputs."""
    program = program or ProgramFingerprints(graph)
    names = dict(graph.plan.stored_names)
    prints = _Fingerprints(program, names)
    manifest = Manifest({step.label: prints.stage(stage) for step, stage in graph.stages.items()}, names=names)
    manifest.sent = sorted(graph.plan.sent)
    manifest.direct_views = graph.plan.view_forms.are_direct
    for step, stage in graph.stages.items():
        stored = manifest.stages[step.label]
        used = program.used_by([step], names)
        stored.used = used.stage(stage).meaning, used.logic(step)
        stored.rows = [{field.path: field.fingerprint for field in row} for row in program.fields.stored_by(step)]
        stored.unread = program.fields.unread_by(step)
        if step.label in graph.plan.sql_texts:
            stored.query = query_fingerprint(graph.plan.sql_texts[step.label])
        if step.label in graph.plan.sql_stages:
            stored.column_types = _column_types(graph.before([step]))
            if isinstance(step.what, OperatorNode):
                stored.columns = [list(end.value.schema) for end in (*graph.inputs[step], step)]
    for topic, roots in sorted(graph.plan.sources.items()):
        forms = filter(None, (row_format((captured_row(root) or root.value).type) for root in roots))
        if columns := {f"{name} {kind}" for form in forms for name, kind in form.columns.items()}:
            manifest.declared[topic] = sorted(columns)
            if any(graph.plan.stream_of(root).tolerant for root in roots):
                manifest.skipping.append(topic)
    for topic in graph.sinks:
        writers = sorted({flow_name(graph.task_root(sink)) for sink in graph.stream_sinks(topic)})
        passed = sorted(step.label for step in graph.before(graph.stream_sinks(topic)).intersection(graph.stages))
        meaning, logic = prints.output(topic)
        manifest.outputs[topic] = StoredOutput(meaning, writers, passed, logic)
        manifest.outputs[topic].has_window_keys = graph.plan.has_window_keys(topic)
        used = program.used_by(graph.sinks[topic], names)
        manifest.outputs[topic].used = used.output(topic)
        if topic in graph.window_outputs:
            manifest.outputs[topic].windows = _digest(sorted(map(used.logic, graph.sinks[topic])))
        sink = graph.sinks[topic][0]
        if graph.table_sinks(topic) == [sink] and aggregation_of(table := graph.inputs[sink][0]):
            manifest.outputs[topic].direct = _digest([_text(sink.what, _IGNORED, []), prints.meaning(table)])
    for view in graph.plan.views:
        manifest.outputs[view.topic].key = view.key
    return manifest


def query_fingerprint(texts: list[str]) -> str:
    """Return `StoredStage.query` for a SQL query with these texts."""
    return _digest(texts)


class _Fingerprints:
    """Computes the fingerprints of a program's steps.

    The mapping `names` gives, for each step, the name under which its state is stored. If the argument `used` is given,
    the fingerprints cover only the fields in it.
    """

    def __init__(self, program: ProgramFingerprints, names: Mapping[str, str], used: set[str] | None = None) -> None:
        self._program = program
        self._graph = program.graph
        self._names = names
        self._used = used
        self.logic = cache(self._logic)
        self.meaning = cache(self._meaning)

    def stage(self, stage: Stage) -> StoredStage:
        """Return the stored description of a stateful step, with its fingerprints."""
        step = stage.step
        shape = _shape(stage)
        inputs = self._graph.remembered_inputs(step)
        own = self._own(step, _IGNORED | _LOGIC_ONLY) if any(map(is_updated, inputs)) else ""
        if isinstance(stage, JoinPlan) and stage.copied:
            own = self._program.copy_text(stage.what)
        meaning = _digest([own, *map(self.meaning, inputs)])
        # An edit before an async step only affects the records that wait in the step. Ignore such an edit, because a
        # rebuild would repeat all async calls.
        logic = meaning if async_kind(step) and not inputs else self.logic(step)
        return StoredStage(topics_of(stage), shape, meaning, logic, _stored_fields(stage), layout=new_layout(stage))

    def output(self, topic: str) -> tuple[str | None, str]:
        """Return the two fingerprints of an output topic: `StoredOutput.meaning` and `StoredOutput.logic`."""
        graph = self._graph
        tables = sorted(map(self.meaning, graph.table_sinks(topic)))
        logic = _digest(sorted(map(self.logic, graph.sinks[topic]))) if topic in graph.created_streams else ""
        return _digest(tables) if tables else None, logic

    def _logic(self, step: Step) -> str:
        """Return a hash of everything that affects a step's output."""
        inputs = [self.logic(source) for source in self._graph.inputs[step]]
        return inputs[0] if isinstance(step.what, PeekNode) else _digest([self._own(step, _IGNORED), *inputs])

    def _meaning(self, step: Step) -> str:
        """Return the fingerprint of the parts of a step whose change would invalidate downstream state."""
        inputs = self._graph.inputs[step]
        if isinstance(step.what, SourceNode):
            return self._own(step, _IGNORED | _LOGIC_ONLY) if step.is_table else step.what.topic
        if isinstance(step.what, PeekNode):
            return self.meaning(inputs[0])
        if not is_updated(step):
            while inputs:
                step = inputs[0]
                inputs = self._graph.inputs[inputs[0]]
            return step.label
        if any(map(is_updated, inputs)):
            return _digest([self._own(step, _IGNORED | _LOGIC_ONLY), *map(self.meaning, inputs)])
        # Use only the step's name. The step retracts the rows that it has stored, so downstream state stays valid even
        # if its code changes.
        return self._names.get(step.label, step.label)

    def _own(self, step: Step, ignored: frozenset[str]) -> str:
        """Return the text that describes one step in a fingerprint, without the steps before it."""
        omits_passed = self._used is not None and isinstance(step.what, SelectNode)
        return _PLACEHOLDER.sub(self._filled, self._program.template(step, ignored, omits_passed=omits_passed))

    def _filled(self, placeholder: re.Match[str]) -> str:
        """Return the stored name or the type description that replaces a placeholder in a step's text."""
        kind, text = placeholder.groups()
        if kind == "name":
            return self._names.get(text, text)
        # A "reader" placeholder has the name of a helper step, STEP-final, but stands for STEP itself. Only the
        # helper's stored name is known so far, so remove "-final" from that name.
        if kind == "reader":
            return self._names.get(text, text).rpartition("-final")[0]
        if self._used is None or (cls := self._program.classes.get(text)) is None:
            return text
        fields = [field.fingerprint for field in self._program.fields.declared[cls] if field.outer in self._used]
        return f"{fields}{form.options if (form := row_format(cls)) else sorted(class_options(cls).items())}"


def _copy_text(join: JoinNode) -> str:
    """Return the text to hash for the internal copy of a joined table. That copy stores the values undecoded."""
    table = join.table
    return _text([table.topic, table.timestamp, table.key_format, *table.key_types], _IGNORED, [table.value.type])


def _column_types(steps: Iterable[Step]) -> dict[str, str]:
    """Return the SQL type of each column of these steps, keyed by STEP.COLUMN."""
    formats = ((step.label, form) for step in steps if (form := row_format(step.value.type)) is not None)
    types = ((f"{label}.{name}", str(kind)) for label, form in formats for name, kind in form.columns.items())
    return dict(sorted(types))


def _stored_fields(stage: Stage) -> list[str] | None:
    """Return the input columns that a step stores, if later steps decide which. Otherwise return None."""
    return stage.what.stored_columns if isinstance(stage, OperatorPlan) else None


def _shape(stage: Stage) -> str:
    """Return the text that describes the layout of a stage's state."""
    if isinstance(stage, JoinPlan):
        return "a table for lookups"
    if isinstance(stage, OperatorPlan):
        return stage.what.shape
    aggregator = Aggregator(stage.what)
    sends_early = stage.what.group.early_ms == 0 and any(map(needs_retractions, stage.step.next))
    early = " with early results" if sends_early else ""
    place = "" if stage.repartition else _PLACE + stage.source
    return f"{aggregator.shape} from {aggregator.grouping}{early}{place}"


def _text(value: Any, ignored: frozenset[str], takes: list[Any]) -> str:
    """Return a stable text for a topology node or one of its values, to be hashed into a fingerprint.

    `takes` has the argument types of the node's functions. Options with their default value are left out, so that a new
    option changes no fingerprint.
    """
    text = partial(_text, ignored=ignored, takes=takes)
    if isinstance(value, Expr):
        return _expression_text(value, text)
    if value is None or isinstance(value, str | bytes | int | float):
        return repr(value)
    if isinstance(value, Timing):
        return repr(value.given_grace_ms)
    if isinstance(value, Step):
        return f"<moldau name {value.label}>"
    if isinstance(value, FieldType | Enum):
        return str(value.value)
    if isinstance(value, ValueType):
        return f"<moldau type {type_fingerprint(value.type)}>"
    if isinstance(value, Mapping):
        return text(list(value.items()))
    if isinstance(value, list | tuple):
        return f"[{','.join(map(text, value))}]"
    if isinstance(value, type) or get_origin(value) is not None:
        return type_fingerprint(value)
    if dataclasses.is_dataclass(value) and type(value).__module__.startswith("moldau."):
        return _node_text(value, ignored, text)
    return function_fingerprint(value, takes=takes)


def _expression_text(expr: Expr, text: Callable[[Any], str]) -> str:
    """Return the stable text of an expression. `text` returns the text of its parts."""
    if isinstance(expr, ColumnFunctionExpr):
        return f"{expr.name}{text([expr.function, expr.kind, expr.of])}"
    if isinstance(expr, OperationExpr):
        return f"{expr.name}[{','.join(map(text, expr.of))}]"
    # Sort the values of an `is_in` list, because they often come from a set, whose order varies.
    if isinstance(expr, LiteralExpr) and isinstance(expr.value, tuple):
        return text(sorted(map(repr, expr.value)))
    return repr(expr)


def _node_text(node: Any, ignored: frozenset[str], text: Callable[[Any], str]) -> str:
    """Return the stable text of one of Moldau's dataclasses, without ignored fields and fields with their default."""
    fields = [field for field in dataclasses.fields(node) if field.name not in ignored]
    texts = {field.name: text(getattr(node, field.name)) for field in fields}
    if isinstance(node, AggregationNode | JoinNode | OperatorNode):
        texts["name"] = repr(f"<moldau name {node.name}>")
    if isinstance(node, FinalResultsNode):
        texts["reader"] = repr(f"<moldau reader {node.name}>")
    defaults = {field.name: text(field.default) for field in fields if field.default is not dataclasses.MISSING}
    if "timing" in texts:  # Earlier releases had a field with only the grace, which a join's bound omitted if it was 0.
        texts["delay_ms" if isinstance(node, LateNode) else "grace_ms"] = texts.pop("timing")
        defaults |= {"grace_ms": "0"} if isinstance(node, JoinBound) else {}
    return f"{type(node).__name__}{sorted(texts.items() - defaults.items())}"


def _digest(texts: list[str]) -> str:
    return hashlib.sha256("\0".join(texts).encode(errors="backslashreplace")).hexdigest()[:24]
