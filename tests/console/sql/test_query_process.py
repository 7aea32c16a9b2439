"""The limits of a query's process, with small programs in place of DuckDB."""

from __future__ import annotations

import os
import sys
from contextlib import closing

import pytest

from moldau.console.errors import PageError
from moldau.console.records.masking import MaskingRules
from moldau.console.sql.child_processes import ChildProcesses
from moldau.console.sql.messages import QueryFailure, QueryJob, QueryProgress, SqlLimits
from moldau.console.sql.query_process import QueryProcess, QuerySlots
from tests.support.waiting import wait_until

REPORTS_ITS_PID = """print('{"type": "progress", "records": %d}' % os.getpid(), flush=True)"""


def children_that_run(code: str) -> closing[ChildProcesses]:
    return closing(ChildProcesses((sys.executable, "-Sc", f"import os, signal; os.read(0, 1); {code}; signal.pause()")))


def job_with(limits: SqlLimits) -> QueryJob:
    return QueryJob("", "", "", {}, 1, "", MaskingRules(), (), limits)


@pytest.mark.parametrize(
    ("code", "limits", "message"),
    [
        ("pass", SqlLimits(timeout_s=0.01), "--sql-timeout"),
        ("data = b'x' * (40 << 20)", SqlLimits(memory_bytes=30 << 20), "30 MiB (--sql-memory)"),
        ("os._exit(3)", SqlLimits(), "process failed"),
    ],
)
def test_a_limit_or_a_crash_becomes_a_message(code: str, limits: SqlLimits, message: str) -> None:
    with children_that_run(code) as children:
        process, slots = QueryProcess(job_with(limits), children, lambda: False), QuerySlots(1)
        process.run(slots, "")
    with slots.take(""):
        assert isinstance(process.latest, QueryFailure)
        assert message in process.latest.message


@pytest.mark.slow
def test_logging_out_ends_the_process() -> None:
    pids: list[int] = []
    with children_that_run(REPORTS_ITS_PID) as children:
        process = QueryProcess(job_with(SqlLimits()), children, lambda: bool(pids))
        process.start(QuerySlots(1), "")
        wait_until(lambda: process.latest != QueryProgress(), "it runs")
        pids.append(process.latest.records)
        wait_until(lambda: process.latest == QueryFailure("The query was cancelled."), "it has ended")
        with pytest.raises(ProcessLookupError):
            os.getpgid(pids[0])


def test_the_next_process_is_ready_and_is_not_the_previous_one() -> None:
    with children_that_run("pass") as children:
        with children.take() as first:
            pass
        spare = children._spare[0].process
        with children.take() as second:
            assert (first.poll(), second.poll(), second) == (-9, None, spare)
        unused = children._spare[0].process
    assert unused.poll() == -9


def test_one_tenant_cannot_take_all_slots() -> None:
    slots = QuerySlots(2, wait_s=0)
    with slots.take("red/"):
        with pytest.raises(PageError), slots.take("red/"):
            pass
        with slots.take("blue/"), pytest.raises(PageError), slots.take("root"):
            pass
