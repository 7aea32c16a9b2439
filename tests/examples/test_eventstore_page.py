"""The code on the event store's page runs as it stands."""

from __future__ import annotations

import re
import sqlite3
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.brokers.in_process import InProcessBroker

PAGE = Path(__file__).parents[2] / "docs" / "eventstore.md"

pytestmark = pytest.mark.interop


def test_the_page_runs_twice(tmp_path: Path) -> None:
    first, view = re.findall(r"```python\n(.*?)```", PAGE.read_text(), re.DOTALL)
    with InProcessBroker(tmp_path / "broker") as broker:
        address = f'"127.0.0.1:{broker.port}"'
        first = first.replace('"localhost:9092"', address)
        for _ in range(2):
            assert run(first, tmp_path) == "(Account(owner='Ann', balance=10), 2)\n"
        *lines, last = view.strip().splitlines()
        opened = f'async with Store("accounts", events=[Opened, Deposited], bootstrap_servers={address}) as store:'
        body = last.replace(")", ", once=True)")
        view = "\n".join(
            [*lines, "", "async def project():", f"    {opened}", f"        {body}", "asyncio.run(project())"]
        )
        run(first + view, tmp_path)
    database = sqlite3.connect(tmp_path / "balances.db")
    assert database.execute("SELECT * FROM balances").fetchall() == [("acc-1", 10)]
    database.close()


def run(code: str, directory: Path) -> str:
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, cwd=directory, timeout=100)
    assert done.returncode == 0, done.stderr
    return done.stdout
