"""Processes that look at records: made at need, given work anew when one dies, ended when idle."""

from __future__ import annotations

import asyncio
import os
import signal
import sys
import warnings
from collections.abc import Awaitable, Callable
from typing import Any

import pytest
import uvloop

from moldau.core.base.errors import ErrorCode, Refusal
from moldau.core.log.validation.record_validator import RecordRules
from moldau.core.log.validation.validation_jobs import ValidationJob, ValidationResult, run_job
from moldau.core.protocol.batch import Record, build_batch
from moldau.core.server.subprocesses import recompression_pool
from moldau.core.server.subprocesses.recompression_pool import COMMAND, RecompressionPool
from tests.support.waiting import async_wait_until

JOB = ValidationJob(RecordRules("zstd"), build_batch([Record(0, 1, b"k", bytes(10_000))]), 2, "t-0")
DIES = (sys.executable, "-c", "import sys; sys.stdin.buffer.read(20)")
BABBLES = (sys.executable, "-c", "import sys; sys.stdin.buffer.read(20); print('[' * 100, flush=True)")
HANGS = (sys.executable, "-c", "import time; time.sleep(100)")


def on_loop(test: Callable[[], Awaitable[None]]) -> None:
    async def bounded() -> None:
        loop: Any = asyncio.get_running_loop()
        execute = loop.subprocess_exec
        transports = []

        async def noted(*args: Any, **kwargs: Any) -> Any:
            transport, protocol = await execute(*args, **kwargs)
            transports.append(transport)
            return transport, protocol

        loop.subprocess_exec = noted
        await asyncio.wait_for(test(), 30)
        await async_wait_until(lambda: all(transport.get_returncode() is not None for transport in transports))

    asyncio.run(bounded())


def asked(pool: RecompressionPool, job: ValidationJob = JOB) -> asyncio.Future[ValidationResult]:
    answer: asyncio.Future[ValidationResult] = asyncio.get_running_loop().create_future()
    pool.submit(job, answer.set_result)
    return answer


def made(processes_max: int = 2, command: tuple[str, ...] = COMMAND) -> RecompressionPool:
    return RecompressionPool(asyncio.get_running_loop(), processes_max, command)


@pytest.mark.slow
def test_processes_start_on_the_first_job_and_run_the_jobs() -> None:
    async def test() -> None:
        pool = made()
        assert pool.started == 0
        answers = [asked(pool) for _ in range(5)]
        assert [await answer for answer in answers] == [run_job(JOB)] * 5
        assert pool.started == 2
        assert await asked(pool) == run_job(JOB)
        assert (pool.started, len(pool.pids), os.getpid() in pool.pids) == (2, 2, False)
        pool.close()
        assert pool.pids == []

    on_loop(test)


@pytest.mark.slow
def test_the_jobs_of_a_dead_process_are_done_by_another() -> None:
    async def test() -> None:
        pool = made(1)
        await asked(pool)
        answers = [asked(pool) for _ in range(3)]
        os.kill(pool.pids[0], signal.SIGKILL)
        answers.append(asked(pool))
        assert [await answer for answer in answers] == [run_job(JOB)] * 4
        assert pool.started == 2
        pool.close()

    on_loop(test)


@pytest.mark.parametrize("command", [DIES, BABBLES, ("/does/not/exist",)], ids=["dies", "babbles", "missing"])
def test_a_batch_that_ends_two_processes_is_refused(command: tuple[str, ...]) -> None:
    async def test() -> None:
        pool = made(1, command)
        answers = [asked(pool), asked(pool)]
        for answer in answers:
            refused = await answer
            assert isinstance(refused, Refusal)
            assert refused.code == ErrorCode.UNKNOWN_SERVER_ERROR
        assert pool.started == 4
        assert pool.pids == []

    on_loop(test)


def test_a_process_that_hangs_is_ended(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(recompression_pool, "HUNG_S", 0.2)

    async def test() -> None:
        pool = made(1, HANGS)
        assert isinstance(await asked(pool), Refusal)
        assert pool.started == 2

    on_loop(test)


@pytest.mark.slow
def test_an_idle_process_is_ended(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(recompression_pool, "IDLE_S", 0.01)

    async def test() -> None:
        pool = made()
        await asked(pool)
        await async_wait_until(lambda: not pool.pids)
        assert await asked(pool) == run_job(JOB)
        assert pool.started == 2
        pool.close()

    on_loop(test)


def test_a_process_that_exits_during_its_start_fails_the_job() -> None:
    async def test() -> None:
        loop: Any = asyncio.get_running_loop()
        execute = loop.subprocess_exec

        async def slow(*args: Any, **kwargs: Any) -> Any:
            started = await execute(*args, **kwargs)
            await async_wait_until(lambda: started[0].get_returncode() is not None)
            return started

        loop.subprocess_exec = slow
        assert isinstance(await asked(made(1, (sys.executable, "-c", ""))), Refusal)

    on_loop(test)


@pytest.mark.slow
@pytest.mark.parametrize("begun", [True, False], ids=["at work", "being started"])
def test_a_loop_that_is_closed_afterwards_has_no_process_left(begun: bool) -> None:
    async def test() -> None:
        pool = made()
        answer = asked(pool)
        if begun:
            await answer
        pool.close()
        await pool.ended()

    with warnings.catch_warnings(record=True) as said:
        warnings.simplefilter("always")
        with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
            runner.run(test())
    assert [str(each.message) for each in said] == []


def test_a_closed_pool_runs_no_jobs() -> None:
    async def test() -> None:
        pool = made()
        answer = asked(pool)  # its process is being started
        pool.close()
        late = asked(pool)
        await asyncio.sleep(0.05)
        assert not answer.done()
        assert not late.done()
        assert pool.started == 1

    on_loop(test)
