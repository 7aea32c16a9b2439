"""The Flask example under `gunicorn --preload`."""

from __future__ import annotations

import json
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import pytest

from tests.support.brokers.ports import free_port
from tests.support.cli.projects import running
from tests.support.waiting import wait_until

EXAMPLE = Path(__file__).parents[2] / "examples" / "flask_accounts"


@pytest.mark.external
def test_concurrent_transfers_neither_overdraw_nor_repeat(tmp_path: Path) -> None:
    data = tmp_path / "data"
    port = free_port()

    def balance(name: str) -> int | None:
        with suppress(OSError), urlopen(f"http://127.0.0.1:{port}/accounts/{name}", timeout=60) as response:
            return int(json.load(response)["balance"])
        return None

    def transfer(number: int, cents: str = "100") -> int:
        form = f"from=bank&to=ann&cents={cents}".encode()
        try:
            response = urlopen(Request(f"http://127.0.0.1:{port}/transfers/t{number}", form, method="PUT"), timeout=60)
        except HTTPError as error:
            response = error
        with response:
            return int(response.status)

    variables = {"PLATFORM_DATA": str(data), "ACCOUNTS_PORT": str(port)}
    with running([sys.executable, "-m", "moldau", "up"], EXAMPLE, data, variables), ThreadPoolExecutor(8) as clients:
        wait_until(lambda: balance("bank") == 1000, "the opening balance", timeout_s=100)
        assert (transfer(0, "-5"), transfer(0, "many")) == (400, 400)
        assert list(clients.map(transfer, [1, 1, 2, 2, 3, 3])) == [200] * 6
        assert (balance("bank"), balance("ann")) == (700, 300)
        assert sorted(clients.map(transfer, range(4, 20))) == [200] * 7 + [409] * 9
        assert (balance("bank"), balance("ann")) == (0, 1000)
