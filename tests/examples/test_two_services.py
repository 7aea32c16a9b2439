"""The two services agree with a plain fold of their events, through kills and a new version of the view."""

from __future__ import annotations

import ast
import itertools
import json
import re
import shutil
import subprocess
import sys
import threading
import time
import uuid
from collections import defaultdict, deque
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager, suppress
from datetime import UTC, datetime, timedelta
from http.client import HTTPException
from pathlib import Path
from typing import Any
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import pytest

from examples.two_services.orders.events import ORDER_EVENTS, Cancelled, Confirmed, Placed
from examples.two_services.payments.events import PAYMENT_EVENTS, Billed, Paid, Refunded, Voided
from moldau.eventstore import Recorded, SyncStore
from tests.support.apps.example_project import EXAMPLES
from tests.support.apps.platform_project import Project
from tests.support.brokers.ports import free_port
from tests.support.waiting import wait_until

EXAMPLE = EXAMPLES / "two_services"
PAGE = EXAMPLES.parent / "docs" / "eventstore" / "services.md"
TIME_TO_PAY_S = 3
# Customers pay at once, around the deadline, or never.
PAYMENT_DELAYS_S = (0, 0, TIME_TO_PAY_S, None)
PAUSE_S = 0.1
ORDER_STATUS = {Placed: "open", Confirmed: "confirmed", Cancelled: "cancelled"}

pytestmark = pytest.mark.external


def request(port: int, method: str, path: str, body: Any = None) -> tuple[int, Any]:
    """Send a request, and repeat it with the same key until the service responds with another status than 503."""
    headers = {"Content-Type": "application/json", "Idempotency-Key": str(uuid.uuid4())}
    data = None if body is None else json.dumps(body).encode()

    def attempt() -> tuple[int, Any] | None:
        with suppress(OSError, HTTPException):  # The service has been killed.
            try:
                response = urlopen(Request(f"http://127.0.0.1:{port}{path}", data, headers, method=method), timeout=60)
            except HTTPError as error:
                response = error
            with response:
                assert response.status in (200, 409, 503), f"{method} {path}: status {response.status}"
                if response.status != 503:
                    return response.status, json.load(response)
        return None

    return wait_until(attempt, f"a response to {method} {path}")


class Customers:
    """Places, pays and lists orders, and remembers what the services have acknowledged."""

    def __init__(self) -> None:
        self.orders_port = free_port()
        self.payments_port = free_port()
        self.placed: dict[str, int] = {}
        self.paid_at: dict[str, datetime] = {}
        self.listed: dict[str, Any] = {}
        self._unpaid: deque[tuple[str, float]] = deque()
        self._delays_s = itertools.cycle(PAYMENT_DELAYS_S)
        self._stopping = threading.Event()
        self._loops: list[Future[None]] = []

    def use_free_ports(self, platform_file: Path) -> None:
        """Move the services of a copy of the example to the ports that these customers use."""
        ports = {"8091": self.orders_port, "8092": self.payments_port}
        platform_file.write_text(re.sub("8091|8092", lambda port: str(ports[port[0]]), platform_file.read_text()))

    @contextmanager
    def shopping(self) -> Iterator[None]:
        with ThreadPoolExecutor() as pool:
            self._loops = [pool.submit(self._repeat, step) for step in (self.place, self._pay, self.list_orders)]
            try:
                yield
            finally:
                self._stopping.set()
        for loop in self._loops:
            loop.result()

    def wait_for_a_new_order(self, status: str) -> None:
        """Wait until the list has an order with this status that was placed after the call."""
        earlier = len(self.placed)

        def is_listed() -> bool:
            for loop in self._loops:
                if loop.done():
                    loop.result()
            return any(int(order) > earlier and state["status"] == status for order, state in self.listed.items())

        wait_until(is_listed, f"a new order is {status}")

    def list_orders(self) -> dict[str, Any]:
        _, listed = request(self.orders_port, "GET", "/orders")
        assert listed.keys() >= self.listed.keys(), "the view has lost rows"
        self.listed = listed
        return listed

    def _repeat(self, step: Callable[[], object]) -> None:
        while not self._stopping.wait(PAUSE_S):
            step()

    def place(self) -> None:
        number = len(self.placed)
        order = str(number)
        cents = 100 + number
        assert request(self.orders_port, "POST", f"/orders/{order}", {"cents": cents}) == (200, {"version": 1})
        self.placed[order] = cents
        if (delay_s := next(self._delays_s)) is not None:
            self._unpaid.append((order, time.time() + delay_s))

    def _pay(self) -> None:
        for _ in range(len(self._unpaid)):
            order, due = self._unpaid.popleft()
            if time.time() < due or not self.try_to_pay(order):
                self._unpaid.append((order, due))

    def try_to_pay(self, order: str) -> bool:
        """Pay an order, and return whether the outcome is final."""
        status, body = request(self.payments_port, "POST", f"/bills/{order}/payment")
        if status == 200:
            self.paid_at[order] = datetime.now(UTC)
        return body != {"detail": "the bill is not open yet"}


def edit(path: Path, old: str, new: str) -> None:
    text = path.read_text()
    assert old in text
    path.write_text(text.replace(old, new))


def project_for(customers: Customers, directory: Path) -> Project:
    """Copy the example, with free ports and a short deadline."""
    shutil.copytree(EXAMPLE, directory, ignore=shutil.ignore_patterns("data", ".moldau", "__pycache__"))
    edit(directory / "orders" / "checkout.py", "minutes=15", f"seconds={TIME_TO_PAY_S}")
    customers.use_free_ports(directory / "platform.toml")
    return Project(directory, (directory / "platform.toml").read_text())


def streams_of(project: Project, topic: str, events: list[type]) -> dict[str, list[Recorded]]:
    streams = defaultdict(list)
    with SyncStore(topic, events, create=False, bootstrap_servers=project.addresses["bootstrap"]) as store:
        for recorded in store.read_all():
            streams[recorded.stream].append(recorded)
    return streams


def fold(history: list[Recorded]) -> dict[str, Any]:
    """Compute an order's state without the example's decider."""
    return {"status": ORDER_STATUS[type(history[-1].event)], "cents": history[0].event.cents}


def check_order(history: list[Recorded], bill: list[Recorded], cents: int, paid_at: datetime | None) -> None:
    """Check an order's events in both stores. `paid_at` is when its payment was acknowledged, if it was."""
    events = [recorded.event for recorded in (*history, *bill)]
    deadline = history[0].time + timedelta(seconds=TIME_TO_PAY_S)
    confirmed = [Placed(cents), Confirmed(), Billed(cents), Paid(cents)]
    if paid_at is None:
        assert events == [Placed(cents), Cancelled(), Billed(cents), Voided()]
    elif paid_at < deadline:
        assert events == confirmed
    else:
        assert events in (confirmed, [Placed(cents), Cancelled(), Billed(cents), Paid(cents), Refunded(cents)])
    if Cancelled() in events:
        assert history[-1].time >= deadline


@pytest.mark.timeout(600)
def test_orders_equal_a_fold_after_kills_and_a_new_view(tmp_path: Path, result) -> None:
    customers = Customers()
    project = project_for(customers, tmp_path / "project")

    def has_new_column() -> bool:
        return ("cents",) in project.query("data/orders.db", "select name from pragma_table_info('orders')")

    def is_settled() -> bool:
        listed = customers.list_orders()
        if listed.keys() != customers.placed.keys() or any(state["status"] == "open" for state in listed.values()):
            return False
        bills = streams_of(project, "payments", PAYMENT_EVENTS)
        cancelled = [order for order, state in listed.items() if state["status"] == "cancelled"]
        return all(bills[order] and isinstance(bills[order][-1].event, Voided | Refunded) for order in cancelled)

    with project.cleaned_up():
        project.start("--watch", "--set=broker.listener=127.0.0.1:0")
        with customers.shopping():
            customers.wait_for_a_new_order("confirmed")
            # The new manager waits for the old one's session to expire. Meanwhile, the deadlines of paid orders pass.
            project.kill_part("subscriptions.checkout")
            project.kill_part("projections.orders")
            project.kill_part("services.orders", "orders.api:app")
            project.kill_part("services.payments", "payments.api:app")
            customers.wait_for_a_new_order("confirmed")
            project.kill_part("subscriptions.billing")
            project.kill_part("broker")
            edit(project.directory / "orders" / "view.py", '["status"]', '["status", "cents"], version=2')
            project.wait_for(has_new_column, "the new version is live")
            customers.wait_for_a_new_order("confirmed")
        project.wait_for(is_settled, "every order is settled")

        orders = streams_of(project, "orders", ORDER_EVENTS)
        bills = streams_of(project, "payments", PAYMENT_EVENTS)
        assert orders.keys() == bills.keys() == customers.placed.keys()
        for order, cents in customers.placed.items():
            check_order(orders[order], bills[order], cents, customers.paid_at.get(order))
        states = {order: fold(history) for order, history in orders.items()}
        assert customers.listed == states
        rows = project.query("data/orders.db", "select stream, status, cents from orders")
        assert {order: {"status": status, "cents": cents} for order, status, cents in rows} == states
        _, cancelled = request(customers.orders_port, "GET", "/orders?status=cancelled")
        assert cancelled
        assert cancelled == {order: state for order, state in states.items() if state["status"] == "cancelled"}
        refunds = [order for order in cancelled if order in customers.paid_at]
        result(orders=len(orders), cancelled=len(cancelled), refunded=len(refunds))
        assert project.stop() == 0, project.output


@pytest.mark.parametrize(("service", "other"), [("orders", "payments"), ("payments", "orders")])
def test_a_service_imports_only_the_events_of_the_other(service: str, other: str) -> None:
    imported = set()
    for path in (EXAMPLE / service).glob("*.py"):
        for node in ast.walk(ast.parse(path.read_text())):
            if isinstance(node, ast.ImportFrom):
                imported.add(node.module)
            elif isinstance(node, ast.Import):
                imported.update(alias.name for alias in node.names)
    assert {module for module in imported if module.startswith(other)} == {f"{other}.events"}


def test_the_manual_shows_the_files_of_the_example() -> None:
    shown = re.findall(r'```(?:python|toml) title="(.+?)"\n(.*?)```', PAGE.read_text(), re.DOTALL)
    assert shown
    for name, text in shown:
        assert text == (EXAMPLE / name).read_text(), name


def test_its_own_tests_pass() -> None:
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", "test_rules.py"]
    done = subprocess.run(command, cwd=EXAMPLE, capture_output=True, text=True, timeout=100)
    assert done.returncode == 0, done.stdout + done.stderr
