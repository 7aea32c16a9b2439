"""Generates the input of the jobs, with the result rows that each record must lead to."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Iterator
from typing import Any, NamedTuple

from bench.live.case import CAPTURE, CAPTURE_ALONE, COUNT, JOIN, QUIET_TABLES, QUIET_VIEWS, VIEWS, Case

ACCOUNTS = 2_000
ORDERS = 5_000
CUSTOMERS = 500
REGIONS = 50
QUIET_ROWS = 100
_STRIDE = 7919  # a prime, so that all keys take turns in a scattered order


class ResultRow(NamedTuple):
    view: str
    group: str
    n: int
    amount: int


class Change(NamedTuple):
    """An input record. `results` are the rows of its groups once they include it and all earlier records."""

    table: str
    key: str
    row: dict[str, Any]
    results: list[ResultRow]


class Workload(ABC):
    tables: tuple[str, ...]
    live_views: tuple[str, ...]
    quiet_views: tuple[str, ...] = ()

    def __init__(self) -> None:
        self._sums: dict[tuple[str, str], tuple[int, int]] = {}
        self._number = 0

    @abstractmethod
    def initial_changes(self) -> Iterator[Change]:
        """Yield the records that create all keys."""

    @abstractmethod
    def next_change(self) -> Change:
        """Return the next record of the live input."""

    def _next_key(self, keys: int) -> int:
        self._number += 1
        return self._number * _STRIDE % keys

    def _add(self, view: str, group: str, n: int, amount: int) -> ResultRow:
        """Add to a group's count and sum, and return its new row."""
        old_n, old_amount = self._sums.get((view, group), (0, 0))
        sums = self._sums[view, group] = old_n + n, old_amount + amount
        return ResultRow(view, group, *sums)


class Payments(Workload):
    """Adds payments to accounts."""

    tables = ("payments",)
    live_views = ("by_account",)

    def initial_changes(self) -> Iterator[Change]:
        return (self.next_change() for _ in range(ACCOUNTS))

    def next_change(self) -> Change:
        account = f"account-{self._next_key(ACCOUNTS)}"
        amount = 1 + self._number % 97
        result = self._add("by_account", account, 1, amount)
        return Change("payments", account, {"account": account, "amount": amount}, [result])


class PaymentsAndQuietTables(Payments):
    """Also fills tables that do not change afterwards."""

    tables = (*Payments.tables, *QUIET_TABLES)
    quiet_views = tuple(QUIET_VIEWS)

    def initial_changes(self) -> Iterator[Change]:
        yield from super().initial_changes()
        for table in QUIET_TABLES:
            for amount in range(QUIET_ROWS):
                region = f"region-{amount % 10}"
                views = [view for view, (source, bound) in QUIET_VIEWS.items() if source == table and amount > bound]
                results = [self._add(view, region, 1, amount) for view in views]
                yield Change(table, f"row-{amount}", {"region": region, "amount": amount}, results)


class Orders(Workload):
    """Raises the amount of one order by 1 with each record, so that a sum shows how many records it includes."""

    tables = ("customers", "orders")
    live_views = ("by_region", "total")

    def __init__(self) -> None:
        super().__init__()
        self._amounts: Counter[str] = Counter()

    def initial_changes(self) -> Iterator[Change]:
        for customer in range(CUSTOMERS):
            yield Change("customers", f"customer-{customer}", {"region": f"region-{customer % REGIONS}"}, [])
        for _ in range(ORDERS):
            yield self.next_change()

    def next_change(self) -> Change:
        number = self._next_key(ORDERS)
        order = f"order-{number}"
        customer = number % CUSTOMERS
        self._amounts[order] += 1
        row = {"customer_id": f"customer-{customer}", "amount": self._amounts[order]}
        return Change("orders", order, row, self._results(order, f"region-{customer % REGIONS}"))

    def _results(self, order: str, region: str) -> list[ResultRow]:
        inserted = int(self._amounts[order] == 1)
        return [self._add("by_region", region, inserted, 1), self._add("total", "", inserted, 1)]


class CapturedOrders(Orders):
    """Expects the orders themselves as the result."""

    live_views = ("orders",)

    def _results(self, order: str, region: str) -> list[ResultRow]:
        return [ResultRow("orders", order, 1, self._amounts[order])]


def workload_of(case: Case) -> Workload:
    if case.engine == CAPTURE_ALONE:
        return CapturedOrders()
    return {COUNT: Payments, VIEWS: PaymentsAndQuietTables, JOIN: Orders, CAPTURE: Orders}[case.job]()
