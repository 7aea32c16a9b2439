"""The broker's end of the cleaning process: a real one, on a real loop."""

from __future__ import annotations

import asyncio
import os
import signal
import sys
import threading
from collections.abc import Callable
from pathlib import Path

import pytest

from moldau.core.base.files import OsFiles
from moldau.core.log.cleaner.job import CleanerReport, GroupDone, RoundDone, RoundFailed
from moldau.core.server.process.runner import loop_factory
from moldau.core.server.subprocesses.cleaner_process import CleanerProcess
from tests.support.log.cleaning_rig import CleaningRig, batch_of
from tests.support.scale import only_in_prove
from tests.support.waiting import async_wait_until

SLEEPER = (sys.executable, "-c", "import sys; sys.stdin.readline(); sys.stdin.readline()")
BABBLER = (sys.executable, "-c", "print('what?', flush=True); input()")


def rig_of(path: Path) -> CleaningRig:
    batches = [batch_of(n, [(b"key", b"%d" % n)]) for n in range(5)]
    return CleaningRig(OsFiles(), [batches], str(path / "orders-0"))


def alive(pid: int) -> bool:
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    return True


def run(kind: str, main: Callable[[], object]) -> None:
    with asyncio.Runner(loop_factory=loop_factory(kind)) as runner:
        runner.run(main())  # type: ignore[arg-type]


@pytest.fixture(params=["asyncio", *only_in_prove("uvloop")])
def kind(request: pytest.FixtureRequest) -> str:
    return str(request.param)


def test_one_process_does_job_after_job(kind: str, tmp_path: Path) -> None:
    rig = rig_of(tmp_path)

    async def main() -> None:
        process = CleanerProcess(asyncio.get_running_loop())
        heard: list[CleanerReport] = []
        for count in (2, 4):
            process.clean(rig.job(), heard.append)
            await async_wait_until(lambda: len(heard) == count)  # noqa: B023 - it is awaited here
        assert [type(report) for report in heard] == 2 * [GroupDone, RoundDone]
        assert process.started == 1
        pid = process.pid
        assert pid is not None
        process.stop()
        assert process.pid is None
        await async_wait_until(lambda: not alive(pid))

    run(kind, main)


def test_the_end_of_the_process_is_heard_and_the_next_job_has_another(kind: str, tmp_path: Path) -> None:
    rig = rig_of(tmp_path)

    async def main() -> None:
        process = CleanerProcess(asyncio.get_running_loop(), SLEEPER)
        for started in (1, 2):
            heard: list[CleanerReport] = []
            process.clean(rig.job(), heard.append)
            await async_wait_until(lambda: process.pid is not None)
            assert process.started == started
            os.kill(process.pid or 0, signal.SIGKILL)
            await async_wait_until(lambda: bool(heard))  # noqa: B023 - it is awaited here
            assert isinstance(heard[0], RoundFailed)
            assert not heard[0].corrupt
            assert "-9" in heard[0].reason
        process.stop()
        await process.wait_ended()

    run(kind, main)


def test_a_stopped_cleaner_sends_no_more_reports(kind: str, tmp_path: Path) -> None:
    rig = rig_of(tmp_path)

    async def main() -> None:
        process = CleanerProcess(asyncio.get_running_loop(), SLEEPER)
        heard: list[CleanerReport] = []
        process.clean(rig.job(), heard.append)
        process.stop()  # before it has begun
        await async_wait_until(lambda: process.started == 1)
        assert process.pid is None
        process.clean(rig.job(), heard.append)
        await async_wait_until(lambda: process.pid is not None)
        pid = process.pid or 0
        process.stop()
        await async_wait_until(lambda: not alive(pid))
        await asyncio.sleep(0.05)
        assert heard == []
        await process.wait_ended()

    run(kind, main)


@pytest.mark.parametrize("command", [("/no/such/program",), BABBLER])
def test_a_missing_or_babbling_process_fails_the_round(kind: str, command: tuple[str, ...], tmp_path: Path) -> None:
    rig = rig_of(tmp_path)

    async def main() -> None:
        process = CleanerProcess(asyncio.get_running_loop(), command)
        heard: list[CleanerReport] = []
        process.clean(rig.job(), heard.append)
        await async_wait_until(lambda: bool(heard))
        assert isinstance(heard[0], RoundFailed)
        process.stop()
        await process.wait_ended()

    run(kind, main)


def test_the_cleaner_process_works_from_a_thread_other_than_the_main_one(kind: str, tmp_path: Path) -> None:
    """As in a program that has a broker in a thread."""
    rig = rig_of(tmp_path)
    heard: list[CleanerReport] = []

    async def main() -> None:
        process = CleanerProcess(asyncio.get_running_loop())
        process.clean(rig.job(), heard.append)
        await async_wait_until(lambda: len(heard) == 2)
        process.stop()
        await process.wait_ended()

    thread = threading.Thread(target=run, args=(kind, main))
    thread.start()
    thread.join(60)
    assert [type(report) for report in heard] == [GroupDone, RoundDone]
