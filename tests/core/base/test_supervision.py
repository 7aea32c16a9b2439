"""Child processes are restarted with a back-off, and stopped with a deadline."""

from __future__ import annotations

import asyncio
import os
import signal

from moldau.core.base.supervision import ChildProcess, ProcessSupervisor, RestartBackoff


class ShellSupervisor(ProcessSupervisor):
    """Runs each script once, in order. `ends` has the exit code of each, and the delay that followed."""

    def __init__(self, *scripts: str, first_s: float = 0.001) -> None:
        super().__init__(RestartBackoff(first_s, 3 * first_s, stable_s=3600))
        self.scripts = list(scripts)
        self.ends: asyncio.Queue[tuple[int | None, float]] = asyncio.Queue()

    async def _run_process(self) -> None:
        self.process = ChildProcess(["/bin/sh", "-c", self.scripts.pop(0)])
        await self.process.until()

    def _should_restart(self, delay_s: float) -> bool:
        assert self.process is not None
        self.ends.put_nowait((self.process.exit_code, delay_s))
        return self.process.exit_code != 0


async def started(script: str) -> ChildProcess:
    """A shell that has run `script`, and then sleeps."""
    reading, writing = os.pipe()
    child = ChildProcess(["/bin/sh", "-c", f"{script}; echo; exec sleep 600"], stdout=writing)
    os.close(writing)
    await asyncio.to_thread(os.read, reading, 1)
    os.close(reading)
    return child


def test_the_delay_doubles_up_to_its_limit_and_starts_over_after_a_stable_run() -> None:
    backoff = RestartBackoff(1, 5, stable_s=60)
    assert [backoff.ended(ran_s) for ran_s in (0, 59, 0, 0, 61, 0)] == [1, 2, 4, 5, 1, 2]


def test_a_process_is_restarted_until_the_subclass_declines() -> None:
    async def scenario() -> None:
        supervisor = ShellSupervisor("exit 3", "kill -9 $$", "exit 0", "exit 4")
        supervisor.start()
        assert [await supervisor.ends.get() for _ in range(3)] == [(3, 0.001), (-9, 0.002), (0, 0.003)]
        await asyncio.gather(*asyncio.all_tasks() - {asyncio.current_task()})
        assert supervisor.scripts == ["exit 4"]

    asyncio.run(scenario())


def test_a_stop_during_the_delay_prevents_the_restart() -> None:
    async def scenario() -> None:
        supervisor = ShellSupervisor("exit 3", "exit 0", first_s=0.5)
        supervisor.start()
        await supervisor.ends.get()
        assert await supervisor.stop(60)
        await asyncio.gather(*asyncio.all_tasks() - {asyncio.current_task()}, return_exceptions=True)
        assert supervisor.scripts == ["exit 0"]

    asyncio.run(scenario())


def test_a_process_that_ignores_sigterm_is_killed_at_the_deadline() -> None:
    async def scenario() -> None:
        child = await started("trap '' TERM")
        assert (await child.stop(0.01), child.exit_code) == (False, -signal.SIGKILL)

    asyncio.run(scenario())


def test_a_suspended_process_is_stopped_by_sigterm() -> None:
    async def scenario() -> None:
        child = await started("true")
        child.send_signal(signal.SIGSTOP)
        os.waitid(os.P_PID, child._process.pid, os.WSTOPPED | os.WNOWAIT)
        assert (await child.stop(30), child.exit_code) == (True, -signal.SIGTERM)

    asyncio.run(scenario())


def test_a_cancellation_that_coincides_with_the_result_is_not_lost() -> None:
    async def scenario() -> None:
        child = await started("true")

        async def cancel_at_the_end() -> None:
            await child.until()
            waiting.cancel()

        cancelling = asyncio.create_task(cancel_at_the_end())
        waiting = asyncio.create_task(child.until(timeout_s=60))
        await asyncio.sleep(0)
        await child.kill()
        await asyncio.wait([cancelling, waiting])
        assert waiting.cancelled()

    asyncio.run(scenario())
