"""Runs `moldau up` from start to shutdown, and handles its signals, its display and its exit code."""

from __future__ import annotations

import asyncio
import signal
import time
from collections.abc import Callable, Coroutine, Sequence
from contextlib import nullcontext, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

from moldau.cli.common.errors import Exit
from moldau.cli.common.readiness import notify_ready, service_manager
from moldau.cli.platform.control_server import ControlServer
from moldau.cli.platform.health_watch import watch_health
from moldau.cli.platform.log_output import LogOutput
from moldau.cli.platform.once import run_once
from moldau.cli.platform.parts.supervised_part import PartState
from moldau.cli.platform.state_dir import StateDirectory
from moldau.cli.platform.supervisor import OWN_NAME, STAGES, PlatformSupervisor
from moldau.cli.platform.watch import PlatformWatcher
from moldau.cli.platform.watchdog import watchdog
from moldau.cli.platform.wiring import WiredPlatform
from moldau.cli.services.health_export import HealthExporter, pause_s
from moldau.client.pipeline.model import PipelineGraph
from moldau.core.server.process.systemd_notify import STOPPING

if TYPE_CHECKING:
    from moldau.cli.platform.terminal_view import TerminalView

_REFRESH_S = 0.25
_SAMPLE_S = 1.0
_READY_POLL_S = 0.05
_WAITING_NOTE_S = 5.0  # the delay before each "waiting for ..." line
# Signals within this time count as one, because `timeout` and `make` signal both the process and its group.
_SAME_SIGNAL_S = 0.2


class PlatformRun:
    """One run of `moldau up`.

    With --watch, `watched` has the platform file and a function that reloads it. `view` is None without a terminal.
    """

    def __init__(
        self,
        platform: WiredPlatform,
        state: StateDirectory,
        view: TerminalView | None,
        *,
        once: bool,
        watched: tuple[Path, Callable[[], WiredPlatform]] | None,
    ) -> None:
        self._view = view
        output_class = _output_class(platform.file.config.log_format)
        is_brief = once or platform.file.config.is_output_brief
        self._output = view or output_class([OWN_NAME, *platform.specs], is_brief=is_brief)
        self._supervisor = PlatformSupervisor(platform, state, self._output)
        self._control = ControlServer(self._supervisor)
        self._health = HealthExporter(self._supervisor.note, with_errors=platform.file.config.metrics_errors)
        self._once = once
        self._watched = watched
        self._graph = PipelineGraph()
        self._signals = 0
        self._signalled_s = 0.0
        self._is_up = asyncio.Event()
        state.on_error = lambda text: self._output.write(OWN_NAME, [text])

    async def run(self) -> int:
        """Run the platform until it ends or is signalled, and return the exit code.

        The first signal stops the platform. The second skips the wait for records in flight, and the third kills all of
        the platform's processes.
        """
        loop = asyncio.get_running_loop()
        work = asyncio.create_task(self._work())
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            # Leave SIGHUP alone if it is ignored, so that `nohup` works.
            if number != signal.SIGHUP or signal.getsignal(number) is not signal.SIG_IGN:
                loop.add_signal_handler(number, self._on_signal, work)
        service_manager().keep_alive(loop)
        display = [asyncio.create_task(job()) for job in (self._draw, self._sample) if self._view is not None]
        try:
            await asyncio.wait([work])
            service_manager().send(STOPPING)
            if work.cancelled():
                self._output.announce("stopping")
            is_orderly = await self._supervisor.stop(lambda: self._signals > 1 or not work.cancelled())
        finally:
            self._control.close()
            for task in display:
                task.cancel()
            self._close_output(work)
        if not work.cancelled():
            work.result()
        elif self._once:
            return Exit.INTERRUPTED
        return Exit.OK if is_orderly and self._signals < 3 else Exit.ERROR

    def _on_signal(self, work: asyncio.Task[None]) -> None:
        """Begin the shutdown at the first signal, and kill all of the platform's processes at the third."""
        if self._signals and time.monotonic() - self._signalled_s < _SAME_SIGNAL_S:
            return
        self._signals += 1
        self._signalled_s = time.monotonic()
        work.cancel()
        if self._signals > 2:
            self._supervisor.kill()

    async def _work(self) -> None:
        """Validate the platform, open the control socket and the metrics listener, and run the platform's processes."""
        supervisor = self._supervisor
        supervisor.parts = await supervisor.check(supervisor.platform.specs.values())
        watcher = PlatformWatcher(supervisor, *self._watched) if self._watched else None
        for note in supervisor.platform.notes:
            supervisor.note(note)
        await self._control.listen()
        listener = "" if self._once else supervisor.platform.file.config.metrics_listener
        with self._health.serving(listener, "up.metrics.listener") if listener else nullcontext():
            jobs = [self._run_parts(watcher), self._control.keep_listening()]
            await _until_first_ends(jobs if self._once else [*jobs, self._announce_ready(), self._watch_health()])

    async def _run_parts(self, watcher: PlatformWatcher | None) -> None:
        """Start the platform's processes, and monitor them until cancelled.

        With --once, run them to the end of their input.
        """
        supervisor = self._supervisor
        await supervisor.start(STAGES[:2] if self._once else STAGES)
        # Report readiness even if a program keeps failing, because restarting the whole platform would not help.
        notify_ready()
        self._is_up.set()
        jobs = [watcher.run()] if watcher else []
        if self._once:
            self._output.announce("processing the available records")
            jobs.append(run_once(supervisor))
        await _until_first_ends([*jobs, watchdog(supervisor, once=self._once)])

    async def _watch_health(self) -> None:
        await self._wait_for_parts()
        await watch_health(self._supervisor, self._health)

    async def _wait_for_parts(self) -> None:
        """Wait for the cluster, and briefly for the other parts. A part that cannot start must not hide the rest."""
        await self._supervisor.has_cluster.wait()
        with suppress(TimeoutError):
            async with asyncio.timeout(pause_s(self._supervisor.platform.file.config.health_timeout_ms, 0.0)):
                await self._is_up.wait()

    async def _announce_ready(self) -> None:
        """Wait for the platform's parts to start, then print `ready` and the addresses.

        Before that line, warn about each part that cannot work yet. Print the line again whenever an address changes,
        and with `output.brief` also after other output. This coroutine runs until it is cancelled.
        """
        announced = ""
        due_s = time.monotonic() + _WAITING_NOTE_S
        while (
            late := [part for part in self._supervisor.parts.values() if part.delays_ready]
        ) or not self._is_up.is_set():
            reasons = [f"{part.spec.name} ({part.waits_for})" for part in late if part.state is not PartState.WAITING]
            line = f"waiting for {', '.join(reasons) or 'the cluster'}; {self._addresses()}"
            if line != announced and time.monotonic() > due_s:
                announced = line
                due_s = time.monotonic() + _WAITING_NOTE_S
                self._output.announce(line)
            await asyncio.sleep(_READY_POLL_S)
        for name, part in self._supervisor.parts.items():
            if problem := part.waits_for or part.process.problem:
                self._supervisor.note(f"warning: {name}: {problem}")
        if self._view is not None:
            self._graph = await self._supervisor.sample()  # sample again, so that no part is still shown as starting
        while True:
            line = f"ready: {self._addresses()}"  # --watch can change an address
            is_buried = isinstance(self._output, LogOutput) and self._output.is_announcement_buried
            if line != announced or is_buried:
                announced = line
                self._output.announce(line)
            await asyncio.sleep(_SAMPLE_S)

    def _addresses(self) -> str:
        """Return the addresses of the web console, the SQL port and the broker as one line of text."""
        addresses = self._supervisor.platform.addresses()
        labels = {"console": "console", "sql": "SQL", "bootstrap": "broker"}
        return ", ".join(f"{label} {addresses[name]}" for name, label in labels.items() if name in addresses)

    async def _draw(self) -> None:
        while self._view is not None:
            self._view.refresh(self._supervisor, self._graph)
            await asyncio.sleep(_REFRESH_S)

    async def _sample(self) -> None:
        """Keep the pipeline graph of the terminal view up to date. With --once, do nothing."""
        await self._wait_for_parts()
        while not self._once:
            self._graph = await self._supervisor.sample()
            await asyncio.sleep(_SAMPLE_S)

    def _close_output(self, work: asyncio.Task[None]) -> None:
        """Show the final status of `moldau up`, and close its output."""
        has_failed = work.done() and not work.cancelled() and work.exception() is not None
        if self._supervisor.parts:
            self._output.announce("finished" if self._once and not (has_failed or work.cancelled()) else "stopped")
        if self._view is not None and self._supervisor.parts:
            self._view.refresh(self._supervisor, PipelineGraph())
        self._output.close()


async def _until_first_ends(jobs: Sequence[Coroutine[Any, Any, None]]) -> None:
    """Run the jobs until one ends, and then cancel the others.

    Unlike with a TaskGroup, a job's exception is not wrapped in an ExceptionGroup.
    """
    tasks = [asyncio.create_task(job) for job in jobs]
    try:
        done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        for task in done:
            task.result()
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


def _output_class(log_format: str) -> type[LogOutput]:
    """Return the class that prints the output. The parsers for JSON output are imported only when they are needed."""
    if log_format != "json":
        return LogOutput
    from moldau.cli.platform.json_output import JsonLogOutput

    return JsonLogOutput
