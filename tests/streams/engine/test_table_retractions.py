"""A table retracts the old value of a row where a later step needs it."""

from dataclasses import dataclass
from datetime import timedelta

import msgspec
import pytest

from moldau.streams import App, TestDriver, count, tumbling
from moldau.streams.columnar.batch import CHANGE, KEY, TIME, ChangeKind
from moldau.streams.dsl.topology import OperatorInput, OperatorNode, add_operator
from moldau.streams.execution.operator import PartitionOperator
from moldau.streams.operators.factory import OPERATORS


class Sale(msgspec.Struct):
    shop: str
    amount: int = 1


@dataclass(frozen=True, eq=False)
class SpyNode(OperatorNode):
    seen: list

    @property
    def shape(self):
        return "spy"


class Spy(PartitionOperator):
    def __init__(self, node, context):
        self.seen = node.seen
        self.context = context

    def add(self, sender, frame):
        for row, value in zip(frame.iter_rows(named=True), self.context.values(0, frame), strict=True):
            self.seen.append((ChangeKind(row.get(CHANGE, 1)).name, row[KEY], row[TIME], value))

    def advance(self, progress, now_ms):
        return progress.combined


@pytest.fixture
def spy(monkeypatch):
    monkeypatch.setitem(OPERATORS, SpyNode, Spy)

    def watch(table):
        node = SpyNode("spy", [])
        add_operator(node, table._step.value, [OperatorInput(table._step, is_timed=False)], is_updating=True)
        return node.seen

    return watch


def test_an_update_follows_its_old_value_which_topics_do_not_get(spy):
    app = App("test")
    sales = app.stream("sales", value=Sale).group_by("shop")
    totals = sales.reduce("totals", lambda a, b: Sale(a.shop, a.amount + b.amount))
    seen = spy(totals)
    totals.to("out")
    driver = TestDriver(app)
    driver.send("sales", Sale("b"))
    driver.restart()
    driver.put("sales", Sale("a", 5))
    driver.send("sales", Sale("b", 2))
    assert [(kind, key, value.amount) for kind, key, _, value in seen] == [
        ("INSERT", b"b", 1),
        ("INSERT", b"a", 5),
        ("UPDATE_BEFORE", b"b", 1),
        ("INSERT", b"b", 3),
    ]
    assert [each.json()["amount"] for each in driver.read("out")] == [1, 5, 3]


def test_a_revised_window_retracts_its_result(spy):
    app = App("test")
    sales = app.stream("sales", value=Sale).group_by("shop").window(tumbling(timedelta(seconds=1)))
    seen = spy(sales.aggregate("counts", n=count()))
    driver = TestDriver(app)
    driver.send("sales", Sale("a"), at=100)
    driver.advance(timedelta(seconds=10))
    driver.restart()
    driver.send("sales", Sale("a"), at=200)
    assert [(kind, time, value.n) for kind, _, time, value in seen] == [
        ("INSERT", 999, 1),
        ("UPDATE_BEFORE", 999, 1),
        ("INSERT", 999, 2),
    ]
