"""Runs the tests of some tiers in parallel jobs: `python -m tools.run_tests unit,essential`.

A job is one pytest process with the tests of one folder, or with a fixed share of them. So the order of tests does not
depend on the machine, few test files are imported twice, and a shared server runs only as long as its folder's tests.
The variable JOBS says how many jobs run at once. It prints progress, failures and a summary. The cost of each test, and
the jobs' whole output with the tests' figures, are written to `build/test-costs/`.
"""

from __future__ import annotations

import argparse
import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import FIRST_COMPLETED, ThreadPoolExecutor, wait
from pathlib import Path
from queue import SimpleQueue
from typing import NamedTuple

from tools.affected_tests import affected_tests, changed_files

# Each of these folders is a job, without the listed folders below it. Those that take longest come first, and short
# ones that only compute come last, so that no core idles at the end.
FOLDERS = (
    "tests/soak",
    "tests/streams",  # it compiles the kernels, which later jobs load from the cache
    "tests/eventstore",
    "tests/connect/sql/sink",
    "tests",
    "tests/connect/cdc",
    "tests/sql",
    "tests/connect",
    "tests/connect/cdc/mysql",
    "tests/console",
    "tests/core",
    "tests/manual",
    "tests/interop/cluster",
    "tests/examples",
    "tests/cli",
    "tests/interop/layers",
    "tests/interop",
    "tests/streams/runtime",
    "tests/interop/protocol",
    "tests/durability",
    "tests/durability/tiered",
    "tests/core/server",
    "tests/interop/commands",
    "tests/durability/layers",
    "tests/connect/sql",
    "tests/deploy",
    "tests/streams/sql",
    "tests/registry",
    "tests/tenants",
    "tests/client",
    "tests/core/server/cluster",
    "tests/conformance",
    "tests/testing",
)
# The `external` tests of these folders would outlast all other jobs. They share no servers, so jobs divide them.
SHARDS = {"tests/manual": 3, "tests/examples": 2}
# Each job spends seconds on its imports. A run of only these tiers is short, and therefore has fewer jobs.
QUICK_TIERS = {"unit", "essential"}
QUICK_FOLDERS = (
    "tests",
    "tests/streams",
    "tests/connect",
    "tests/core/server",
    "tests/core",
    "tests/durability",
    "tests/cli",
    "tests/conformance",
    "tests/client",
    "tests/interop",
)
# Tests with processes wait much of their time, so a core needs several jobs. With more, the same work takes more CPU
# time, and idle servers and polling run for longer.
JOBS_PER_CORE = 3
ALONE_MARK = re.compile(r"\bmark\.alone\b|\balone_in_prove\(")
COSTS = Path("build/test-costs")
SHOWN_FILES = 15
SHOWN_FAILURES = 20
PROGRESS_EVERY_S = 15
HASH_SEED = os.environ.get("PYTHONHASHSEED", "0")
NO_TESTS = 5  # pytest's exit status if a folder has no test of the tiers
PROGRESS_LINE = re.compile(r"^[.sxXFE]+ *(\[ *\d+%\])?\n", re.MULTILINE)
MISSING_TOOL_LINE = re.compile(r"^\d+ skipped, missing here: .*\n", re.MULTILINE)

interrupted = threading.Event()
run_started = time.monotonic()


class Job(NamedTuple):
    name: str
    command: list[str]


class Outcome(NamedTuple):
    job: Job
    status: int
    output: str
    seconds: float


class Cost(NamedTuple):
    """One line that `tests/support/plugins/costs.py` has written."""

    cpu_s: float
    wall_s: float
    outcome: str
    test: str


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("tiers", help="some of unit, slow, essential, external and prove, separated by commas")
    parser.add_argument("--beside", action="append", default=[], metavar="COMMAND", help="run this as a further job")
    parser.add_argument("--changed-since", metavar="COMMIT", help="run only the files that a change can affect")
    parser.add_argument("--pytest", default="", metavar="OPTIONS", help="further options for pytest")
    arguments = parser.parse_args()
    files = None
    if arguments.changed_since:
        files = affected_tests(Path.cwd(), changed_files(Path.cwd(), arguments.changed_since))
        print(f"{len(files)} test files can be affected by the changes since {arguments.changed_since}")

    # Ctrl-C also reaches the running jobs. Their reports say what they were doing, so wait for them.
    signal.signal(signal.SIGINT, interrupt)
    # Concurrent runs of pytest would delete each other's default temporary folder.
    scratch = Path(tempfile.mkdtemp(prefix="moldau-"))
    scratch.chmod(0o755)  # some tests run servers as other users
    jobs = [Job(command, shlex.split(command)) for command in arguments.beside]
    options = [f"--tiers={arguments.tiers}", *shlex.split(arguments.pytest)]
    folders = QUICK_FOLDERS if QUICK_TIERS.issuperset(arguments.tiers.split(",")) else FOLDERS
    for folder, paths in split(folders, files):
        for name, shard in shards_of(folder, arguments.tiers):
            own_files = scratch / str(len(jobs))  # short, because the path of a Unix socket is limited
            jobs.append(pytest_job(name, [*options, "-m", "not alone", *shard, *paths], own_files))
    concurrency = int(os.environ.get("JOBS") or min(JOBS_PER_CORE * (os.cpu_count() or 1), 12))
    outcomes = run_jobs(jobs, concurrency, scratch)
    if "external" in arguments.tiers:
        alone = pytest_job("alone", [*options, "-m", "alone", *files_with_alone_tests()], scratch / str(len(jobs)))
        outcomes += run_jobs([alone], 1, scratch)
    return summarize(arguments.tiers, outcomes, scratch)


def summarize(tiers: str, outcomes: list[Outcome], scratch: Path) -> int:
    """Write the reports of a run, print its summary, and return its exit status."""
    costs = read_costs(scratch)
    write_reports(tiers, costs, outcomes)
    failed = [outcome.job.name for outcome in outcomes if outcome.status != 0]
    if failed:
        for test in [cost.test for cost in costs if cost.outcome == "failed"][:SHOWN_FAILURES]:
            print(f"failed or unfinished: PYTHONHASHSEED={HASH_SEED} .venv/bin/pytest {shlex.quote(test)}")
        print(f"FAILED: {', '.join(failed)}. The temporary files of failed tests are in {scratch}.")
    else:
        shutil.rmtree(scratch, ignore_errors=True)
    if interrupted.is_set():
        print("INTERRUPTED: the jobs and tests that were running count as failed, and the remaining jobs did not run.")
    counts = Counter(cost.outcome for cost in costs)
    print(
        f"{counts['passed']} passed, {counts['failed']} failed, {counts['skipped']} skipped "
        f"in {as_minutes(time.monotonic() - run_started)}. Costs and figures: {COSTS / tiers}.log"
    )
    return 130 if interrupted.is_set() else int(bool(failed))


def interrupt(_number: int, _frame: object) -> None:
    """Start no further job, and let the next Ctrl-C end this process."""
    interrupted.set()
    signal.signal(signal.SIGINT, signal.SIG_DFL)


def split(folders: tuple[str, ...], files: list[str] | None) -> Iterator[tuple[str, list[str]]]:
    """Yield each job's folder with the arguments that select its tests: all of them, or only those in `files`."""
    for folder in folders:
        if files is None and Path(folder).exists():
            yield folder, [folder, *(f"--ignore={inner}" for inner in folders if inner.startswith(f"{folder}/"))]
        elif own_files := [path for path in files or () if folder_of(path, folders) == folder]:
            yield folder, own_files


def shards_of(folder: str, tiers: str) -> list[tuple[str, list[str]]]:
    """Return the name of each job of a folder, with the arguments that select its share of the tests."""
    if folder not in SHARDS or "external" not in tiers:
        return [(folder, [])]
    shards = (f"{number}/{SHARDS[folder]}" for number in range(1, SHARDS[folder] + 1))
    return [(f"{folder} {shard}", ["-p", "tests.support.plugins.shards", f"--shard={shard}"]) for shard in shards]


def files_with_alone_tests() -> list[str]:
    """Search the files' text for the mark, because importing all of them would take a minute."""
    paths = sorted(Path("tests").rglob("test_*.py"))
    return [str(path) for path in paths if ALONE_MARK.search(path.read_text(encoding="utf-8"))]


def pytest_job(name: str, arguments: list[str], own: Path) -> Job:
    """Return a job that has its temporary files in the folder `own`, and its costs beside that folder."""
    return Job(name, [sys.executable, "-m", "pytest", "-q", f"--basetemp={own}", f"--costs={own}.tsv", *arguments])


def folder_of(path: str, folders: tuple[str, ...]) -> str:
    return max((folder for folder in folders if path.startswith(f"{folder}/")), key=len)


def run_jobs(jobs: list[Job], count: int, scratch: Path) -> list[Outcome]:
    """Run `count` jobs at once, print their progress and failures, and return the outcomes of those that had work."""
    slots: SimpleQueue[str] = SimpleQueue()
    for number in range(count):
        slots.put(f"{number + 1}/{count}")
    outcomes = []
    with ThreadPoolExecutor(count) as pool:
        pending = {pool.submit(run_job, job, slots) for job in jobs}
        while pending:
            passed = sum(path.read_bytes().count(b"\tpassed\t") for path in scratch.glob("*.tsv"))
            elapsed = as_minutes(time.monotonic() - run_started)
            print(f"{elapsed}  {passed} tests passed, {len(pending)} of {len(jobs)} jobs left", flush=True)
            ended, pending = wait(pending, PROGRESS_EVERY_S, FIRST_COMPLETED)
            for outcome in (future.result() for future in ended):
                if outcome.status == NO_TESTS and "pytest" in outcome.job.command:
                    continue
                outcomes.append(outcome)
                missing_tools = "".join(MISSING_TOOL_LINE.findall(outcome.output))
                print(describe(outcome) if outcome.status else missing_tools, end="", flush=True)
    return outcomes


def describe(outcome: Outcome) -> str:
    """Return a job's whole output below a heading."""
    ending = "passed" if outcome.status == 0 else f"FAILED with status {outcome.status}"
    return f"== {outcome.job.name}: {ending} in {as_minutes(outcome.seconds)}\n{outcome.output}"


def as_minutes(seconds: float) -> str:
    return f"{int(seconds) // 60}:{int(seconds) % 60:02}"


def run_job(job: Job, slots: SimpleQueue[str]) -> Outcome:
    """Run a job in a free slot, which gives it ports of its own."""
    if interrupted.is_set():
        return Outcome(job, NO_TESTS, "", 0)
    slot = slots.get()
    started = time.monotonic()
    try:
        # A file instead of a pipe, which a process that a test leaves behind would keep open.
        with tempfile.TemporaryFile("w+", errors="replace") as output:
            variables = {**os.environ, "PYTHONHASHSEED": HASH_SEED, "TEST_SLOT": slot}
            status = subprocess.call(job.command, env=variables, stdin=subprocess.DEVNULL, stdout=output, stderr=output)
            output.seek(0)
            return Outcome(job, status, PROGRESS_LINE.sub("", output.read()), time.monotonic() - started)
    finally:
        slots.put(slot)


def read_costs(scratch: Path) -> list[Cost]:
    lines = [line for path in scratch.glob("*.tsv") for line in path.read_text(encoding="utf-8").splitlines()]
    rows = (line.split("\t", 3) for line in lines)
    return [Cost(float(cpu_s), float(wall_s), outcome, test) for cpu_s, wall_s, outcome, test in rows]


def write_reports(tiers: str, costs: list[Cost], outcomes: list[Outcome]) -> None:
    """Write a table of all costs, and a log with the most expensive files and the output of each job."""
    path = COSTS / f"{tiers}.tsv"
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text("".join("\t".join(map(str, cost)) + "\n" for cost in sorted(costs, reverse=True)), encoding="utf-8")
    cpu_s: Counter[str] = Counter()
    wall_s: Counter[str] = Counter()
    for cost in costs:
        file = cost.test.partition("::")[0]
        cpu_s[file] += cost.cpu_s
        wall_s[file] += cost.wall_s
    with path.with_suffix(".log").open("w", encoding="utf-8") as log:
        log.write(f"== The tests took {cpu_s.total():.0f} CPU seconds; {path} lists each. The most expensive files:\n")
        for file, seconds in cpu_s.most_common(SHOWN_FILES):
            log.write(f"{seconds:7.1f} s CPU {wall_s[file]:7.1f} s elapsed  {file}\n")
        log.writelines(map(describe, outcomes))


if __name__ == "__main__":
    sys.exit(main())
