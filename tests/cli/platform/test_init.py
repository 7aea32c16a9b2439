"""`moldau init`: what it writes, and that each project works as its README says."""

from __future__ import annotations

import re
import subprocess
import sys
from contextlib import closing
from importlib import import_module
from inspect import signature
from pathlib import Path

import pytest

from moldau.cli.common.errors import Exit
from moldau.cli.common.platform_file import parse_platform, read_document
from moldau.cli.main import run
from moldau.cli.platform import init
from moldau.cli.platform.parts.part_commands import prepare
from moldau.cli.platform.ports import PortReservations
from moldau.cli.platform.wiring import wire
from tests.support.brokers.process import clean_environment
from tests.support.brokers.threaded_broker import SMALL_INTERNAL_TOPICS
from tests.support.cli.projects import MOLDAU, free_ports, running, wait_until_records_move
from tests.support.cli.user_modules import in_project
from tests.support.waiting import wait_until

# The report on each sample input.
RESULTS = {
    "logs": [r"6  info +\S+/sample.log", r"3  error +\S+/sample.log", r"2  warning +\S+/sample.log"],
    "streams": ["cake +1 +9.00", "coffee +2 +14.00", "cake +1 +4.50", "coffee +1 +7.00", "tea +2 +9.00"],
    "events": ["ann +70.00", "bob +30.00"],
}
SUMMARIES = {
    "logs": r"log-files: records written [1-9]\d+, skipped 0\n",
    "streams": r"sales-to-sql: records written [1-9]\d*, skipped 0\n",
    "events": r": events read [1-9]\d*\n",
}
NODES = {
    "logs": ["source:log-files", "topic:logs", "program:log-counts", "topic:log-counts", "sink:counts-to-sql"],
    "streams": ["topic:orders", "program:sales", "topic:sales", "sink:sales-to-sql"],
    "events": ["topic:accounts", "projection:balances"],
}


def output_of(project: Path, *command: str) -> str:
    done = subprocess.run(command, cwd=project, env=clean_environment(), capture_output=True, text=True, timeout=110)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def test_it_writes_nothing_if_a_file_exists(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "jobs.py").write_text("mine")
    (tmp_path / "report.py").symlink_to("missing")
    assert run(["init", "logs", str(tmp_path)]) == Exit.ERROR
    assert "already contains jobs.py, report.py; nothing was written" in capsys.readouterr().err
    assert sorted(each.name for each in tmp_path.iterdir()) == ["jobs.py", "report.py"]
    assert (tmp_path / "jobs.py").read_text() == "mine"


def test_a_failed_write_leaves_no_file(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "logs").write_text("a file where a folder is needed")
    assert run(["init", "logs", str(tmp_path)]) == Exit.ERROR
    assert f"cannot write {tmp_path / 'logs'}" in capsys.readouterr().err
    assert [each.name for each in tmp_path.iterdir()] == ["logs"]


def test_a_repository_keeps_its_readme_and_gitignore(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.chdir(tmp_path)
    for name in ("README.md", ".gitignore"):
        Path(name).write_text("mine")
    assert run(["init", "events"]) == Exit.OK
    assert Path("README.md").read_text() == Path(".gitignore").read_text() == "mine"
    assert Path("platform.toml").exists()
    shown = capsys.readouterr()
    assert "add data/ to it" in shown.err
    assert "  cd " not in shown.out
    assert run(["init", "events", "inner"]) == Exit.OK
    assert Path("inner/README.md").exists()


def test_the_next_steps_name_missing_extras(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr("moldau.cli.platform.missing_extras.find_spec", lambda name: name not in ("polars", "jinja2"))
    assert run(["init", "streams", str(tmp_path / "my shop")]) == Exit.OK
    install, change, start, *_ = capsys.readouterr().out.partition("Next:\n")[2].splitlines()
    assert re.fullmatch(r".* -m pip install (?=.*jinja2).*polars.*# install the missing extras", install)
    assert change == f"  cd '{tmp_path}/my shop'"
    assert "moldau up " in start


@pytest.mark.slow
@pytest.mark.parametrize("kind", list(init.PROJECT_EXTRAS))
def test_a_new_project_passes_its_tests_and_the_check_of_its_parts(kind: str, tmp_path: Path) -> None:
    assert run(["init", kind, str(tmp_path)]) == Exit.OK
    (module,) = tmp_path.glob("test_*.py")
    with in_project(tmp_path), closing(PortReservations()) as ports:
        first, second = (test for name, test in vars(import_module(module.stem)).items() if name.startswith("test_"))
        for test in (first, second):
            test(*[tmp_path for _ in signature(test).parameters])
        file = parse_platform("platform.toml", read_document(tmp_path / "platform.toml"), (), {})
        specs = wire(file, ports, once=True).specs.values()
        assert [problem for spec in specs for problem in prepare(spec)[0].problems] == []


@pytest.mark.slow
@pytest.mark.parametrize(
    "kind", ["events", *(pytest.param(kind, marks=pytest.mark.external) for kind in ("logs", "streams"))]
)
def test_a_new_project_shows_a_result(kind: str, tmp_path: Path) -> None:
    assert run(["init", kind, str(tmp_path)]) == Exit.OK
    small = [f"--set=broker.{name}=1" for name in SMALL_INTERNAL_TOPICS]
    shown = output_of(tmp_path, *MOLDAU, "up", "--once", *free_ports(tmp_path), *small)
    assert [row for row in RESULTS[kind] if not re.search(rf"^services.report +\| .*{row}$", shown, re.M)] == [], shown
    assert re.search(SUMMARIES[kind], shown), shown


@pytest.mark.prove
@pytest.mark.timeout(300)
@pytest.mark.parametrize("kind", list(init.PROJECT_EXTRAS))
def test_records_move_through_a_new_project(kind: str, tmp_path: Path) -> None:
    assert run(["init", kind, str(tmp_path)]) == Exit.OK
    with running([*MOLDAU, "up", *free_ports(tmp_path)], tmp_path, tmp_path / "data") as addresses:
        wait_until_records_move(addresses, NODES[kind])
        if kind == "events":  # its first random commands may all be rejected withdrawals
            wait_until(lambda: "customer-" in output_of(tmp_path, sys.executable, "report.py"))
    report = output_of(tmp_path, sys.executable, "report.py")
    assert len(report.splitlines()) > 1 + len(RESULTS[kind])
