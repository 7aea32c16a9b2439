"""Lets a SQL view with GROUP BY use its aggregation's rows, instead of storing them again. Does not import polars.

    stored:   aggregation -> selects and filters -> with_key -> select -> `MaterializedNode` -> sink
    direct:   aggregation -> selects and filters -> `DirectViewNode` -> sink

Both forms write the same records. Both are built, but only one is linked into the topology. A program keeps the form
with which it first stored state.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field

from moldau.streams.dsl.operator_traits import QueriedResults
from moldau.streams.dsl.sent_results import calls_function
from moldau.streams.dsl.stateless import SelectNode
from moldau.streams.dsl.topology import FilterNode, OperatorNode, Step
from moldau.streams.dsl.values.field_types import FieldType
from moldau.streams.dsl.windowing import aggregation_of


@dataclass(frozen=True, eq=False)
class DirectViewNode(SelectNode):
    """Describes a step that selects a view's columns, and drops the updates that change none of them."""

    key_fields: tuple[str, ...] = ()

    is_filter = True


@dataclass(frozen=True)
class DirectView:
    """Both forms of a view.

    `path` has the steps after the aggregation `table`, up to the `DirectViewNode`. `stored` is the first step that only
    the stored form has.
    """

    table: Step
    path: Sequence[Step]
    stored: Step

    @property
    def step(self) -> Step:
        return self.path[-1]

    def link(self, *, is_direct: bool) -> None:
        """Make one form a part of the topology, and remove the other."""
        used, unused = (self.step, self.stored) if is_direct else (self.stored, self.step)
        self._set_linked(used, is_linked=True)
        self._set_linked(unused, is_linked=False)

    def _set_linked(self, step: Step, *, is_linked: bool) -> None:
        """Add or remove a step, together with the earlier steps that lead to nothing else."""
        while step is not self.table:
            assert step.previous is not None
            siblings = {*step.previous.next, step} if is_linked else set(step.previous.next) - {step}
            step = step.previous
            step.next = sorted(siblings, key=lambda sibling: sibling.number)
            is_linked = bool(siblings)


@dataclass
class ViewForms:
    """The views that have both forms, by name. All plans of an app share this object, as they share their steps."""

    views: dict[str, DirectView] = field(default_factory=dict)
    are_direct: bool = True
    starts_direct: bool = True  # the form for a program without stored state

    def link(self) -> None:
        """Give the topology the chosen form of each view."""
        for view in self.views.values():
            view.link(is_direct=self.are_direct)


def add_direct_view(stored: Step, key: Sequence[str], own_steps: Iterable[str]) -> DirectView | None:
    """Add the direct form of the view whose `MaterializedNode` is `stored`. Return None if the forms might differ.

    `key` has the fields of the view's record key. `own_steps` names the stateful steps of the view's query.
    """
    results = stored.what.queried_as if isinstance(stored.what, OperatorNode) else None
    selection = stored.previous
    assert isinstance(results, QueriedResults)
    assert selection is not None
    assert isinstance(selection.what, SelectNode)
    rekeying = selection.previous
    assert rekeying is not None
    table, *path = _selections_before(rekeying)
    if table.label not in own_steps or len(results.key_fields) != len(key) or not _has_group_key(table, path, key):
        return None
    if not all(map(_is_scalar, stored.value.schema.values())):
        return None
    passed = selection.what.passed
    while path and isinstance(earlier := path[-1].what, SelectNode) and not earlier.computed:
        passed = {name: earlier.passed[source] for name, source in passed.items()}
        path.pop()
    columns = ", ".join(name if name == source else f"{name}={source}" for name, source in passed.items())
    direct = DirectViewNode(
        passed, {}, extends=False, text=f"view {stored.label}: {columns}", key_fields=results.key_fields
    )
    step = (path[-1] if path else table).then(direct, stored.value)
    (sink,) = stored.next
    step.then(sink.what, sink.value)
    return DirectView(table, [*path, step], rekeying)


def _selections_before(step: Step) -> list[Step]:
    """Return the deterministic selects and filters that lead to a step, preceded by their input."""
    earlier = step.previous
    assert earlier is not None
    if isinstance(earlier.what, SelectNode | FilterNode) and not calls_function(earlier):
        return [*_selections_before(earlier), earlier]
    return [earlier]


def _has_group_key(table: Step, path: Sequence[Step], key: Sequence[str]) -> bool:
    """Return whether `table` is an aggregation whose record key equals the fields `key` at the end of `path`."""
    aggregation = aggregation_of(table)
    if aggregation is None or not table.is_table:
        return False
    group = aggregation.group
    if not key:
        return group.has_initial_row
    for step in reversed(path):
        if isinstance(step.what, SelectNode):
            key = [step.what.passed.get(name, "") for name in key]
    # Equal floats, such as 0.0 and -0.0, can have different texts.
    return group.has_nulls and list(key) == list(group.kinds) and FieldType.FLOAT not in group.kinds.values()


def _is_scalar(kind: FieldType) -> bool:
    return kind.has_column and kind.family not in ("any", "list", "struct")
