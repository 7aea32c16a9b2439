"""The orders example does what its README says, also across a restart."""

from __future__ import annotations

import json
import shutil
import subprocess
import sys
import uuid
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from http.client import HTTPResponse
from pathlib import Path
from typing import Any
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import pytest
from playwright.sync_api import expect

from tests.support.brokers.ports import free_port
from tests.support.cli.projects import running
from tests.support.console.browser import Chromium
from tests.support.waiting import wait_until

EXAMPLE = Path(__file__).parents[2] / "examples" / "orders"
ANN = {"customer": "c1", "email": "ann@example.com", "sku": "tea", "quantity": 2}
BO = {**ANN, "customer": "c2", "email": "bo@example.com"}

pytestmark = pytest.mark.external


class Service:
    def __init__(self) -> None:
        self.port = free_port()

    def __call__(self, method: str, path: str, body: Any = None, key: str = "", etag: str = "") -> tuple[int, Any]:
        headers = {"Content-Type": "application/json", **({"Idempotency-Key": key} if key else {})}
        if etag:
            headers["If-Match"] = etag
        data = None if body is None else json.dumps(body).encode()
        try:
            response = urlopen(Request(f"http://127.0.0.1:{self.port}{path}", data, headers, method=method), timeout=60)
        except HTTPError as error:
            response = error
        with response:
            return response.status, json.load(response)

    def open(self, path: str) -> HTTPResponse:
        return urlopen(f"http://127.0.0.1:{self.port}{path}", timeout=60)

    def is_up(self) -> bool:
        with suppress(OSError):
            return self("GET", "/stock/tea")[0] == 200
        return False

    def available(self) -> int:
        return int(self("GET", "/stock/tea")[1]["available"])


@contextmanager
def started(data: Path, payment_s: int, *flags: str, project: Path = EXAMPLE) -> Iterator[Service]:
    service = Service()
    variables = {"PLATFORM_DATA": str(data), "ORDERS_PORT": str(service.port), "ORDERS_PAYMENT_SECONDS": str(payment_s)}
    with running([sys.executable, "-m", "moldau", "up", "--without=console", *flags], project, data, variables):
        wait_until(service.is_up, "the service responds", timeout_s=100)
        yield service


def test_its_own_tests_pass() -> None:
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", "test_rules.py"]
    done = subprocess.run(command, cwd=EXAMPLE, capture_output=True, text=True, timeout=100)
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.timeout(300)
def test_orders_are_reserved_confirmed_forgotten_and_expired(tmp_path: Path) -> None:
    data = tmp_path / "data"
    key = str(uuid.uuid4())
    with started(data, payment_s=900) as ask:
        assert ask("POST", "/stock/tea", {"quantity": 3})[0] == 200
        status, placed = ask("POST", "/orders/1", ANN, key)
        assert status == 200
        assert ask("GET", f"/customers/c1/orders?after={placed['position']}")[1] == [
            {"id": "1", "status": "open", **ANN}
        ]
        assert ask("POST", "/orders/2", BO) == (409, {"detail": "only 1 in stock"})
        assert ask("GET", "/orders/2")[0] == 404
        assert ask("POST", "/orders/2", {**BO, "quantity": -1})[0] == 422
        for position in ("nonsense", "1,2", f"1@{'f' * 32}"):
            assert ask("GET", f"/customers/c1/orders?after={position}")[0] == 422, position
        with ask.open("/orders/1/page") as page, ask.open("/orders/1") as order:
            assert b"EventSource" in page.read()
            etag = order.headers["ETag"]
        with ask.open("/orders/1/changes") as changes:
            messages = (json.loads(line[5:]) for line in changes if line.startswith(b"data:"))
            assert next(messages) == {"status": "open", "version": int(etag.strip('"'))}
            assert ask("POST", "/orders/1/payment", {"reference": "p1"}, etag=etag)[0] == 200
            assert next(messages)["status"] == "paid"
        assert ask("POST", "/orders/1/cancellation", etag=etag)[0] == 412
        assert ask("POST", "/orders/1/cancellation") == (409, {"detail": "the order is paid"})
        mail = data / "outbox" / "c1.order-1@1.txt"
        wait_until(lambda: mail.exists() and "To: ann@example.com" in mail.read_text(), "the mail", timeout_s=100)
        assert not [path for path in (data / "broker").rglob("*.log") if b"ann@example" in path.read_bytes()]

    with started(data, payment_s=1) as ask:
        assert ask("POST", "/orders/1", ANN, key)[0] == 200
        assert ask.available() == 1
        position = ask("DELETE", "/customers/c1")[1]["position"]
        (row,) = ask("GET", f"/customers/c1/orders?after={position}")[1]
        assert (row["email"], row["status"]) == ("(forgotten)", "paid")
        assert ask("POST", "/orders/3", {**ANN, "quantity": 1})[0] == 409
        wait_until(lambda: not mail.exists(), "the mail is deleted", timeout_s=100)

        assert ask("POST", "/orders/2", {**BO, "quantity": 1})[0] == 200
        wait_until(lambda: ask.available() == 1, "the stock is released", timeout_s=100)
        assert ask("GET", "/orders/2")[1] == {"status": "cancelled"}
        assert ask("POST", "/orders/2/payment", {"reference": "p2"})[0] == 409


@pytest.mark.prove  # tests/eventstore/live resumes subscribers after broken connections
@pytest.mark.timeout(300)
def test_an_open_page_follows_its_order_across_a_restart(tmp_path: Path) -> None:
    project = shutil.copytree(EXAMPLE, tmp_path / "project", ignore=shutil.ignore_patterns("data"))
    output = tmp_path / "up.out"
    with Chromium() as browser, browser.tab() as tab:
        with started(tmp_path / "data", 900, "--watch", project=project) as ask:
            order = f"http://127.0.0.1:{ask.port}/orders/1"
            status = tab.page.get_by_role("status")
            tab.page.goto(f"{order}/page")
            expect(status).to_have_text("not placed")
            ask("POST", "/stock/tea", {"quantity": 3})
            ask("POST", "/orders/1", ANN)
            expect(status).to_have_text("open")
            etag = tab.page.request.get(order).headers["etag"]

            with (project / "api.py").open("a") as code:
                code.write("EDITED = True\n")
            wait_until(lambda: output.read_text().count("Uvicorn running") == 2, "the restart", timeout_s=100)
            with tab.page.expect_request("**/cancellation") as sent:
                tab.page.get_by_role("button").click()
            assert sent.value.headers["if-match"] == etag
            expect(status).to_have_text("cancelled")
            assert ask("POST", "/orders/1/payment", {"reference": "p1"}, etag=etag)[0] == 412
            assert ask("POST", "/orders/1/payment", {"reference": "p1"}, etag="nonsense")[0] == 422
        tab.page.close()
        tab.errors = [error for error in tab.errors if "ERR_CONNECTION_REFUSED" not in error]
    # Both stops had an open event stream. uvicorn logs an error if it has to cancel one.
    assert output.read_text().count("Application shutdown complete") == 2
    assert "ERROR" not in output.read_text()
