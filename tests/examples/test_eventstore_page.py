"""The code on the event store's page runs as it stands."""

from __future__ import annotations

import re
import sqlite3
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.brokers.in_process import InProcessBroker

PAGE = Path(__file__).parents[2] / "docs" / "eventstore" / "index.md"

pytestmark = pytest.mark.interop


def test_the_page_runs_twice(tmp_path: Path) -> None:
    (first,), (view, *_) = samples(""), samples("projections")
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


def test_the_samples_of_the_other_pages_run(tmp_path: Path) -> None:
    domain = samples("")[0].partition("async def main")[0]
    (snapshots,), (blocking, *_), (deciders, *_) = samples("snapshots"), samples("sync"), samples("testing")
    with InProcessBroker(tmp_path / "broker") as broker:
        blocking = blocking.replace(
            "Deposited])",
            f'Deposited], bootstrap_servers="127.0.0.1:{broker.port}")\n'
            'for name in "acc-1", "acc-2": store.append(name, [Opened("Ann")])',
        )
        balances = 'print([store.load(accounts, name)[0].balance for name in ("acc-1", "acc-2")])'
        assert run(domain + snapshots + deciders + blocking + balances, tmp_path) == "[5, 5]\n"


def samples(name: str) -> list[str]:
    page = PAGE.with_suffix("") / f"{name}.md" if name else PAGE
    return re.findall(r"```python\n(.*?)```", page.read_text(), re.DOTALL)


def run(code: str, directory: Path) -> str:
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, cwd=directory, timeout=100)
    assert done.returncode == 0, done.stderr
    return done.stdout
