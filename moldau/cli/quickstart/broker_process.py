"""Runs the quickstart's broker in a child process, which logs to the data directory and is never restarted.

The broker does not receive the terminal's Ctrl-C: it is stopped after the quickstart has saved its state. If the
quickstart is killed, the broker ends too, so that no orphan keeps the directory locked.
"""

from __future__ import annotations

import asyncio
import errno
import threading
import time
from collections.abc import Coroutine, Sequence
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

from moldau.cli.common.addresses import join_address
from moldau.cli.common.errors import CliError
from moldau.cli.common.output import message
from moldau.cli.common.platform_file import PartKind, SupervisorConfig
from moldau.cli.platform.parts.messages import PartSpec, StartRequest
from moldau.cli.platform.parts.part_process import PartProcess
from moldau.cli.platform.ports import LOOPBACK, PortReservations, PortUnavailable
from moldau.cli.platform.state_dir import append_log
from moldau.cli.quickstart.lock_owner import listening_holder

PORT = 9092
LOG_NAME = "broker.log"

_CONFIG = SupervisorConfig()
# How long to wait if another process has locked the directory. The shorter time applies if that process is still
# listening, because then it is probably not shutting down.
_LOCKED_S = 15.0
_STOPS_LISTENING_S = 2.0
_RETRY_S = 0.2


class QuickstartBroker:
    """Starts a broker process and waits until it is ready at `address`, or raises CliError.

    The event loop that watches the process has its own thread, because the quickstart blocks in librdkafka.
    """

    def __init__(self, data_dir: Path) -> None:
        """Start the quickstart's broker process, and wait until it is ready."""
        self._data_dir = data_dir
        self._log_path = data_dir / LOG_NAME
        self._process: PartProcess | None = None
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, name="broker", daemon=True)
        self._thread.start()
        try:
            self._run(self._start())
        except BaseException:
            self.close()
            raise

    def check(self) -> None:
        """Raise CliError if the broker has exited."""
        if (process := self._process) is not None and process.exit_code is not None:
            raise CliError(f"the broker exited with {process.exit_code}:{_tail(process)}", hint=f"see {self._log_path}")

    def close(self) -> None:
        """Stop the broker, and kill it if it does not exit in time."""
        self._run(self._stop())
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()

    def _run(self, step: Coroutine[Any, Any, None]) -> None:
        """Run a coroutine on the background event loop, and wait for it."""
        result = asyncio.run_coroutine_threadsafe(step, self._loop)
        try:
            result.result()
        finally:
            result.cancel()  # stop the coroutine if Ctrl-C has interrupted the wait

    async def _start(self) -> None:
        """Start the broker, retrying for a few seconds while its directory is locked or its port is taken."""
        self._log_path.touch()  # create the log now, because the demo reads it as its input
        began_s = time.monotonic()
        has_announced = False
        while not (process := await self._try_start()).is_ready:
            waited_s = time.monotonic() - began_s
            if process.errno in (errno.EAGAIN, errno.EACCES):
                listeners = listening_holder(self._data_dir)
                if waited_s > (_STOPS_LISTENING_S if listeners else _LOCKED_S):
                    raise _in_use(self._data_dir, listeners)
                if not listeners and not has_announced:
                    has_announced = True
                    waiting = f"Waiting up to {_LOCKED_S:.0f} s for it to exit."
                    message(f"{self._data_dir} is in use by another process. {waiting}")
            # Retry after EADDRINUSE, because another program may take the reserved port before the broker listens.
            elif process.errno != errno.EADDRINUSE or waited_s > _LOCKED_S:
                raise CliError(f"the broker did not start:{_tail(process)}", hint=f"the full log is {self._log_path}")
            await asyncio.sleep(_RETRY_S)

    async def _try_start(self) -> PartProcess:
        """Start a broker process, and return it once it is ready or has failed."""
        # Make the broker log its status every five seconds. The quickstart reads that log too, so the demo shows new
        # lines even on an idle machine.
        section = {"data": str(self._data_dir), "moldau.log.status.interval.ms": "5000"}
        timeout_s = _CONFIG.start_timeout_ms / 1000
        with closing(PortReservations()) as ports:
            try:
                self.port = ports.reserve(PartKind.BROKER, LOOPBACK, None, PORT)
            except PortUnavailable as error:
                raise CliError(str(error)) from None
            self.address = join_address(LOOPBACK, self.port)
            spec = PartSpec(PartKind.BROKER, "broker", section, f"PLAINTEXT://{self.address}")
            process = self._process = PartProcess(spec, self._log, locks=())
            if problems := (await process.check(timeout_s)).problems:
                process.add_output([f"error: {problem.removeprefix('broker: ')}" for problem in problems])
            else:
                await process.start(StartRequest())
                await process.until(lambda: process.is_ready, timeout_s)
        return process

    async def _stop(self) -> None:
        if self._process is not None:
            await self._process.stop(_CONFIG.stop_timeout_ms / 1000)

    def _log(self, lines: Sequence[str]) -> None:
        with suppress(OSError):  # ignore write errors, because the pipeline reports a full disk
            append_log(self._log_path, lines, _CONFIG.log_file_bytes)


def _in_use(data_dir: Path, listeners: Sequence[str]) -> CliError:
    """Return the error for a data directory that another process has locked."""
    (address,) = listeners if len(listeners) == 1 else ("HOST:PORT",)
    return CliError(
        f"{data_dir} is in use by {f'the broker at {address}' if len(listeners) == 1 else 'another process'}",
        hint=f"`moldau quickstart -b {address}` uses that broker; --data-dir DIR starts a separate one",
    )


def _tail(process: PartProcess) -> str:
    """Return the last ten lines of the process's output, indented for an error message."""
    return "".join(f"\n  {line}" for line in list(process.last_lines)[-10:])
