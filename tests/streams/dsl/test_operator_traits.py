"""A kind of operator that declares no traits gets the safe behaviour."""

from __future__ import annotations

import msgspec
import pytest

from moldau.streams import App, record_timestamp
from moldau.streams.dsl.consistency import is_immediate
from moldau.streams.dsl.topology import FilterNode, OperatorInput, OperatorNode, Step, add_table
from moldau.streams.editing.field_use import FieldUse
from moldau.streams.editing.program_graph import ProgramGraph
from moldau.streams.runtime.queries.column_origins import table_origins


class Sale(msgspec.Struct):
    shop: str
    amount: int


class NewNode(OperatorNode):
    shape = "rows of a new kind"


def program() -> tuple[App, Step]:
    app = App("shop")
    sales = app.stream("sales", value=Sale)._step
    return app, add_table(NewNode("new"), sales.value, [OperatorInput(sales)])


def test_its_columns_have_unknown_origins() -> None:
    app, table = program()
    origins = table_origins(ProgramGraph(app.plan()), table)
    assert {"shop", "amount"} < origins.keys()
    assert all(origin.is_unknown for origin in origins.values())


def test_its_state_depends_on_every_field_of_its_input() -> None:
    app, table = program()
    graph = ProgramGraph(app.plan())
    assert graph.remembered_inputs(table) == graph.inputs[table]
    assert FieldUse(graph).read_by({table}) == {"shop", "amount"}


def test_its_results_are_not_taken_to_be_immediate() -> None:
    assert not is_immediate(program()[1])


def test_a_later_step_must_not_depend_on_the_timestamps_of_its_rows() -> None:
    app, table = program()
    table.then(FilterNode(record_timestamp() > 0), table.value)
    with pytest.raises(ValueError, match="wall-clock time"):
        app.plan()
