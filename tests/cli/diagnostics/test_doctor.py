"""`moldau doctor`: what is looked at, in which form, and the exit code."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from moldau.cli.common.errors import Exit
from moldau.cli.diagnostics import doctor_cluster, doctor_machine
from moldau.cli.diagnostics.doctor_findings import CheckResult, CheckStatus
from moldau.cli.main import run


@pytest.fixture(autouse=True)
def _looks(monkeypatch: pytest.MonkeyPatch) -> None:
    def machine(data_dir: str) -> Iterator[CheckResult]:
        yield CheckResult("machine", CheckStatus.WARN, data_dir, "buy another")

    def cluster(_connection: object, *, write: bool) -> Iterator[CheckResult]:
        yield CheckResult("cluster", CheckStatus.FAIL if write else CheckStatus.OK, f"write {write}")

    monkeypatch.setattr(doctor_machine, "machine", machine)
    monkeypatch.setattr(doctor_cluster, "cluster", cluster)


def test_the_machine_and_the_cluster_are_checked_by_default(capsys: pytest.CaptureFixture[str], tmp_path: Path) -> None:
    assert run(["doctor", "--data-dir", str(tmp_path)]) == Exit.OK
    assert capsys.readouterr().out.splitlines() == [
        f"warn     machine  {tmp_path}",
        "                  -> buy another",
        "ok       cluster  write False",
        "",
        "1 ok, 1 warn",
    ]


def test_flags_select_the_checks_and_strict_fails_on_warnings() -> None:
    assert run(["doctor", "--machine-only"]) == Exit.OK
    assert run(["doctor", "--machine-only", "--strict"]) == Exit.CHECK_FAILED
    assert run(["doctor", "--cluster-only", "--strict"]) == Exit.OK
    assert run(["doctor", "--cluster-only", "--write"]) == Exit.CHECK_FAILED
    assert run(["doctor", "--cluster-only", "--machine-only"]) == Exit.USAGE


def test_json_output_has_the_status_of_each_check(capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["doctor", "--output", "json", "--write"]) == Exit.CHECK_FAILED
    rows = json.loads(capsys.readouterr().out)
    assert [(row["check"], row["status"]) for row in rows] == [("machine", "warn"), ("cluster", "fail")]
