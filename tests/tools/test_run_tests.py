"""The runner and its plugins, on a small project: each test runs in its tier, and no failure is lost."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[2]
SETTINGS = """[pytest]
addopts = -p tests.support.plugins.tiers -p tests.support.plugins.costs -p tests.support.plugins.failure_logs
markers =
  slow
  essential
  external
  prove
  alone
  timeout
"""
HEADER = """import os, pytest
from tests.support import requirements

@pytest.fixture
def postgresql(): ...

@pytest.fixture(autouse=True)
def record(request):
    with open("ran", "a") as ran:
        print(request.node.name, file=ran)
"""
TIERED = """
def test_unit(): ...
@pytest.mark.slow
def test_slow(): ...
def test_database(postgresql): requirements.need("sh")
@pytest.mark.prove
def test_long(postgresql): ...
"""


def run_tests(project, files, *arguments, **variables):
    (project / "pytest.ini").write_text(SETTINGS)
    for name, source in files.items():
        (project / name).parent.mkdir(parents=True, exist_ok=True)
        (project / name).write_text(HEADER + source)
    variables |= {"PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "TMPDIR": str(project)}
    command = [sys.executable, "-m", "tools.run_tests", *arguments]
    done = subprocess.run(
        command, cwd=project, env=os.environ | variables, capture_output=True, text=True, process_group=0
    )
    return done.returncode, done.stdout + done.stderr, sorted((project / "ran").read_text().split())


def test_each_test_of_the_chosen_tiers_runs_once_and_its_cost_goes_to_a_file(tmp_path):
    files = {
        "tests/core/test_tiered.py": TIERED,
        "tests/test_other.py": "def test_other(): ...",
        "tests/test_never_imported.py": "pytestmark = [pytest.mark.external]\n1 / 0",
    }
    status, output, ran = run_tests(tmp_path, files, "unit,slow")
    assert (status, ran) == (0, ["test_other", "test_slow", "test_unit"]), output
    assert "s elapsed  tests/core/test_tiered.py\n" in (tmp_path / "build/test-costs/unit,slow.log").read_text()
    *progress, summary = output.splitlines()
    assert all(line.endswith("jobs left") for line in progress), output
    assert summary.startswith("3 passed, 0 failed, 0 skipped in ")
    assert "test_tiered.py::test_slow" in (tmp_path / "build/test-costs/unit,slow.tsv").read_text()


@pytest.mark.parametrize(("tiers", "expected"), [("unit,essential", ["test_chosen"]), ("slow", ["test_other"])])
def test_an_essential_test_of_a_slow_file_runs_in_one_tier(tmp_path, tiers, expected):
    source = "pytestmark = pytest.mark.slow\ndef test_other(): ...\n@pytest.mark.essential\ndef test_chosen(): ..."
    status, output, ran = run_tests(tmp_path, {"tests/test_scenarios.py": source}, tiers)
    assert (status, ran) == (0, expected), output


def test_the_external_tier_has_the_tests_with_servers_and_those_that_run_alone(tmp_path):
    alone = "@pytest.mark.external\n@pytest.mark.alone\ndef test_alone(): ..."
    status, output, ran = run_tests(tmp_path, {"tests/console/test_tiered.py": TIERED + alone}, "external")
    assert (status, ran) == (0, ["test_alone", "test_database"]), output


def test_the_shards_of_a_folder_run_each_of_its_tests_once(tmp_path):
    pages = "@pytest.mark.external\n@pytest.mark.parametrize('page', 'abcd')\ndef test_page(page): ..."
    status, output, ran = run_tests(tmp_path, {"tests/manual/test_pages.py": TIERED + pages}, "slow,external")
    assert (status, ran) == (0, ["test_database", *(f"test_page[{page}]" for page in "abcd"), "test_slow"]), output
    log = (tmp_path / "build/test-costs/slow,external.log").read_text()
    assert sorted(re.findall(r"(\d) passed", log)) == ["1", "2", "3"]  # the tests without parameters stay together


@pytest.mark.skipif(sys.platform != "linux", reason="other systems may skip tests")
def test_failures_skips_undeclared_needs_and_crashes_fail_the_run(tmp_path):
    failing = """
def test_fails(tmp_path):
    (tmp_path / "broker.log").write_text("the cause" + " in the log")
    assert False
def test_skips(): pytest.skip("not here")
def test_needs(): requirements.need("sh")
"""
    files = {"tests/test_failing.py": failing, "tests/core/test_crash.py": "def test_crash(): os._exit(9)"}
    files["tests/cli/test_skipped_file.py"] = "pytest.importorskip('no_such_module')"
    files["tests/connect/test_expected.py"] = "@pytest.mark.xfail\ndef test_expected(): assert False"
    status, output, _ = run_tests(tmp_path, files, "unit", "--beside", "false")
    *_, failed_jobs, counts = output.splitlines()
    assert (status, counts.partition(" in ")[0]) == (1, "0 passed, 6 failed, 0 skipped"), output
    assert sorted(failed_jobs.partition(".")[0].removeprefix("FAILED: ").split(", ")) == [
        "false",
        "tests",
        "tests/cli",
        "tests/connect",
        "tests/core",
    ]
    assert "the cause in the log" in output
    assert "pytest tests/core/test_crash.py::test_crash\n" in output


def test_ctrl_c_reports_the_running_job_and_starts_no_other(tmp_path):
    hanging = "import signal, time\ndef test_hangs(): os.killpg(0, signal.SIGINT); time.sleep(100)"
    files = {"tests/streams/test_hanging.py": hanging, "tests/cli/test_later.py": "def test_later(): ..."}
    status, output, ran = run_tests(tmp_path, files, "unit", JOBS="1")
    assert (status, ran) == (130, ["test_hangs"]), output
    assert "pytest tests/streams/test_hanging.py::test_hangs\n" in output
    assert "INTERRUPTED" in output
