"""Decides whether an aggregation can keep its state after an edit of its columns.

An aggregation can usually keep its other columns when a column is added, removed, moved or renamed. Its `ColumnLayout`
is then extended, so that the stored rows stay readable. A layout lists the cells of a stored row. One column may need
several cells, such as the sum and the count of a mean.

The columns are parsed from the step's shape, which is the text that describes its state. The manifests of earlier
releases have no other information about columns.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection
from dataclasses import replace

from moldau.streams.aggregation.columns import sole_field
from moldau.streams.aggregation.partial.partial_aggregates import REMAINDER, UPDATED, Aggregator
from moldau.streams.dsl.column_layout import UNEDITED, ColumnLayout
from moldau.streams.dsl.plan import OperatorPlan, TablePlan
from moldau.streams.dsl.stateless import SelectNode
from moldau.streams.dsl.topology import AggregationNode, FilterNode, SinkNode, Step
from moldau.streams.dsl.values.expressions import Expr, fields_of
from moldau.streams.dsl.windowing import aggregation_of
from moldau.streams.editing.manifest import StoredStage
from moldau.streams.editing.program_graph import ProgramGraph, Stage

_TAKES_VALUES = "first|last|top|bottom|collect|accumulate"
_COLUMN = re.compile(rf"(?:^|, )([^=,]+)=(?=(?:count|sum|min|max|mean|quantile|approx|{_TAKES_VALUES})\w*\()")
_SCALE = re.compile(r", ([^=,]+) as (decimal\[\d+\])")
_GROWS = re.compile(r"=(count_distinct|quantile|collect)\(")
_SQL_SUFFIX = re.compile(r"_[0-9a-f]{8}\b")  # SQL names a column after its function and a hash of the arguments
# Two columns that call a user's function may differ even if their descriptions are equal.
_CALLS_FUNCTION = re.compile(r"(accumulate|map_columns)\(")


def _has_cell_per_column(stage: Stage) -> bool:
    return isinstance(stage, OperatorPlan) and stage.what.has_cell_per_column


def new_layout(stage: Stage) -> ColumnLayout:
    """Return the layout of stored rows for a step that has no state yet. It is empty except for an aggregation."""
    if (what := aggregation_of(stage.step)) is None:
        return UNEDITED
    if _has_cell_per_column(stage):
        return ColumnLayout(tuple(what.aggregates))
    return ColumnLayout(tuple(part.name for part in Aggregator(what, exact_sums=isinstance(stage, TablePlan)).parts))


class ColumnEdit:
    """Compares the stored columns of an aggregation with its columns in the edited program.

    `kept` maps the old name of each remaining column to its new name.
    """

    def __init__(self, stage: Stage, what: AggregationNode, old: StoredStage, new: StoredStage) -> None:
        """Compare an aggregation's columns before and after an edit. Each column is kept, renamed, added or removed."""
        self._stage = stage
        self._what = what
        self._old = old
        self._new = new
        (self._before, old_rest), (self._now, rest) = _parsed(old.shape), _parsed(new.shape)
        self._is_comparable = old_rest == rest and bool(self._before) and list(self._now) == list(what.aggregates)
        self.kept = {name: name for name in self._before if name in self._now}
        self.added = [name for name in self._now if name not in self._before]
        for name, text in self._before.items():
            equal = [added for added in self.added if self._now[added] == text]
            if name not in self.kept and equal and not _CALLS_FUNCTION.search(text):
                self.kept[name] = equal[0]
                self.added.remove(equal[0])
        self.removed = [name for name in self._before if name not in self.kept]
        self.has_new_names = bool(self._now.keys() - self._before.keys())

    def __str__(self) -> str:
        changes = [f"column {name} is new" for name in self.added]
        changes += [f"column {name} was removed with its values" for name in self.removed]
        changes += [f"column {old} is now named {new}" for old, new in self.kept.items() if old != new]
        return _SQL_SUFFIX.sub("", ", ".join(changes)) or "its columns were reordered"

    @property
    def loss(self) -> str:
        """The text that tells the user what `--keep-state` would lose."""
        losses = [f"column {name} counts only future records" for name in self.added]
        if self.added and not all(isinstance(step.what, SinkNode) for step in self._stage.step.next):
            losses.append("later steps that use the column also lack earlier records")
        losses += [f"the values of column {name} are dropped" for name in self.removed]
        return _SQL_SUFFIX.sub("", ", ".join(losses)) or "rows that were written keep their columns until they change"

    def refusal(self, graph: ProgramGraph, has_waiting_records: Callable[[], bool]) -> str:
        """Return why the state cannot be kept, or an empty text if it can."""
        old = self._old.shape
        new = self._new.shape
        # SQL names a column after its aggregate, so an edited aggregate looks like a removed and an added one.
        if not self._is_comparable or (self.added and self.removed and self._stage.step.label in graph.plan.sql_stages):
            advice = " (count_distinct, quantile and collect use a different kind of state: aggregate them separately)"
            has_moved = bool(_GROWS.search(old)) != bool(_GROWS.search(new))
            return f"it holds {old}, and the program needs {new}{advice * has_moved}"
        for name, text in self._before.items():
            if self._now.get(name, text) != text:
                return (
                    f"it holds {name}={text}, and the program needs {self._now[name]} (rename the column to start anew)"
                )
        if self.added and any(sent.step.is_updating for sent in self._stage.step.inputs):
            return f"{self}, and the new column would subtract input rows that it never counted"
        if _misuses_added(self._stage.step, set(self.added), set(self.kept.values())):
            return f"{self}, and a filter, HAVING or formula would be wrong, as the new column lacks earlier records"
        if not self._stored_cells():
            return f"{self}, and the type of a removed sum is unknown (start the unedited program once to record it)"
        if isinstance(self._stage, OperatorPlan) and not self._reads_earlier_records() and has_waiting_records():
            return f"{self}, and waiting records lack the needed fields (run the earlier version with --once first)"
        return ""

    def layout(self) -> ColumnLayout:
        """Return the stored layout, updated for the edit.

        The layout names each cell (stored value) of a row. Cells of renamed columns get the new names. Removed cells
        become None, and added cells are appended.
        """
        old = self._old.layout
        stored = self._stored_cells()
        wanted = self._new.layout.cells
        # The cell UPDATED belongs to no column, so its column name is empty. Add the entry "" to keep that cell.
        names = {**self.kept, "": ""}
        cells = list[str | None]()
        for cell in stored:
            column, separator, part = (cell or "").partition("\0")
            renamed = names[column] + separator + part if column in names else None
            cells.append(renamed if renamed in wanted else None)
        cells += [cell for cell in wanted if cell not in cells]
        shapes = old.earlier_shapes
        if (shape := self._old.shape) != self._new.shape:
            # A table's shape ends with a suffix that the changelog stores separately. Remove that suffix.
            if isinstance(self._stage, TablePlan):
                shape = shape.removesuffix(self._new.shape.removeprefix(Aggregator(self._what).shape))
            shapes += (old.stored_shape(shape),)
        return ColumnLayout(tuple(cells), old.first_cells or stored, shapes)

    def _stored_cells(self) -> tuple[str | None, ...]:
        """Return the name of each value (cell) in a stored row, or an empty tuple if the names are unknown.

        If the manifest has no layout, the names are derived from the stored description of the columns.
        """
        if self._old.layout.cells or _has_cell_per_column(self._stage):
            return self._old.layout.cells or tuple(self._before)
        cells = []
        remainders = list[str | None]()
        for name, text in self._before.items():
            is_mean = text.startswith("mean(")
            total = "\0sum" * is_mean
            cells += [name + total, *[f"{name}\0count"] * (is_mean or "null_if_empty=True)" in text)]
            is_needed = self.kept.get(name, "") + total + REMAINDER in self._new.layout.cells
            if is_needed and None in remainders:
                return ()
            if is_mean or is_needed:
                remainders.append(name + total + REMAINDER)
            elif name in self.removed and text.startswith("sum("):
                # A sum of floats has an extra cell for its rounding error, but the type of this removed sum is unknown.
                # Assume that the cell exists, because a spare cell at the end is harmless.
                remainders.append(None)
        return (*cells, *[UPDATED] * (UPDATED in self._new.layout.cells), *remainders)

    def _reads_earlier_records(self) -> bool:
        """Return whether the edited aggregation can read the old version's repartition records.

        Those records may have only the fields that the old columns needed. See `with_added_fields`.
        """
        what = self._what
        sent = replace(what, aggregates={name: what.aggregates[name] for name in self.kept.values()}).fields
        if sent is None:
            return True
        if what.fields is None or any(re.match(_TAKES_VALUES, self._before[name]) for name in self.removed):
            return False  # one version may send whole values, while the other sends only some fields
        return all(
            sole_field(column) or set(column.columns(what.of)) <= set(sent) for column in what.aggregates.values()
        )


def holders_of_rows(graph: ProgramGraph, edited: Collection[Step]) -> dict[Step, Step]:
    """Find the later steps that may store whole result rows of an edited aggregation.

    Return a dict from each such step to the aggregation.
    """
    roots = ((step, graph.task_root(source)) for step in graph.stages for source in graph.inputs[step])
    return {step: root for step, root in roots if root in edited and _takes_whole_rows(aggregation_of(step))}


def _misuses_added(step: Step, added: set[str], kept: set[str]) -> bool:
    """Return whether a later expression would give wrong results after columns are added to an aggregation.

    An `added` column does not cover the records from before the edit. An expression must therefore not filter by such a
    column, or combine it with a `kept` column.
    """
    for following in step.next:
        what = following.what
        columns = [added, kept]
        if isinstance(what, SelectNode):
            read = {name: {source} for name, source in what.passed.items()}
            read |= {name: set(fields_of(expression)) for name, expression in what.computed.items()}
            columns = [{name for name in read if read[name] & names} for names in columns]
        elif not isinstance(what, FilterNode):
            continue
        elif isinstance(what.predicate, Expr) and added.intersection(fields_of(what.predicate)):
            return True
        if set.intersection(*columns) or _misuses_added(following, *columns):
            return True
    return False


def _takes_whole_rows(what: AggregationNode | None) -> bool:
    """Return whether a stateful step may store whole input rows. `what` is the step's aggregation, or None."""
    if what is None or what.fields is None:
        return True
    return any(column.passes_values and column.of is None for column in what.aggregates.values())


def _parsed(shape: str) -> tuple[dict[str, str], str]:
    """Parse the text that describes an aggregation's state, to compare two versions of a program.

    Return each column's description by name, and the rest of the text.
    """
    columns, _, rest = shape.partition(" by (")
    pieces = _COLUMN.split(columns)
    scales = {name: f" as {kind}" for name, kind in _SCALE.findall(rest)}
    texts = {name: text + scales.get(name, "") for name, text in zip(pieces[1::2], pieces[2::2], strict=True)}
    return texts, pieces[0] + _SCALE.sub("", rest)
