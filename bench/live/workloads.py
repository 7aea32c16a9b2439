"""Generates the input of the jobs, with the result rows that each record must lead to."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections import Counter, deque
from collections.abc import Iterator
from typing import Any, NamedTuple

from bench.live.case import (
    CAPTURE,
    CAPTURE_ALONE,
    COUNT,
    JOIN,
    PROCESSOR,
    QUIET_TABLES,
    QUIET_VIEWS,
    VIEWS,
    WINDOW,
    Case,
)

ACCOUNTS = 2_000
ORDERS = 5_000
CUSTOMERS = 500
REGIONS = 50
TIERS = 5
QUIET_ROWS = 100
RECORDS_PER_WRITE = 6  # one write every 12 ms, which does not stay in step with commits every 100 ms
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
    waits_for_time = False  # whether the last results appear only when the input has become idle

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


class RunningTotals(Payments):
    """Expects each account's count and sum after every payment."""

    waits_for_time = True


class NumberedPayments(Workload):
    """Expects a result with each payment's own number and amount."""

    tables: tuple[str, ...] = ("payments",)
    live_views = ("by_account",)
    waits_for_time = True

    def initial_changes(self) -> Iterator[Change]:
        return (self.next_change() for _ in range(ACCOUNTS))

    def next_change(self) -> Change:
        account = f"account-{self._next_key(ACCOUNTS)}"
        number = self._number
        row = {"id": f"payment-{number}", "account": account, "n": number // ACCOUNTS, "amount": number}
        return Change("payments", account, row, [ResultRow("by_account", account, self._joined(row), number)])

    def _joined(self, payment: dict[str, Any]) -> int:
        """Return the field `n` of a payment's result."""
        return payment["n"]


class PaymentsAndTiers(NumberedPayments):
    """Expects each payment with the tier of its account, from a table that does not change."""

    tables = ("tiers", "payments")

    def initial_changes(self) -> Iterator[Change]:
        for number in range(ACCOUNTS):
            yield Change("tiers", f"account-{number}", {"n": number % TIERS}, [])
        yield from super().initial_changes()

    def _joined(self, payment: dict[str, Any]) -> int:
        return int(payment["account"].removeprefix("account-")) % TIERS


class PaymentsAfterQuotes(NumberedPayments):
    """Sends a quote shortly before each payment, and expects the payment with the number of that quote."""

    tables = ("quotes", "payments")

    def __init__(self) -> None:
        super().__init__()
        self._planned: deque[Change] = deque()

    def initial_changes(self) -> Iterator[Change]:
        return iter(self._quotes_and_payments(ACCOUNTS))

    def next_change(self) -> Change:
        if not self._planned:
            self._planned.extend(self._quotes_and_payments(RECORDS_PER_WRITE))
        return self._planned.popleft()

    def _quotes_and_payments(self, count: int) -> list[Change]:
        payments = [NumberedPayments.next_change(self) for _ in range(count)]
        quotes = [Change("quotes", key, {"payment": row["id"], "n": row["n"]}, []) for _, key, row, _ in payments]
        return quotes + payments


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


_WORKLOADS: dict[str, type[Workload]] = {
    COUNT: Payments,
    VIEWS: PaymentsAndQuietTables,
    JOIN: Orders,
    CAPTURE: Orders,
    PROCESSOR: RunningTotals,
    "deduplicate": NumberedPayments,
    "lookup": PaymentsAndTiers,
    "topic-lookup": PaymentsAndTiers,
    "session": NumberedPayments,
    "sliding": NumberedPayments,
    WINDOW: NumberedPayments,
    "stream-join": PaymentsAfterQuotes,
    "asof-join": PaymentsAfterQuotes,
    "over": RunningTotals,
}


def workload_of(case: Case) -> Workload:
    return CapturedOrders() if case.engine == CAPTURE_ALONE else _WORKLOADS[case.job]()
