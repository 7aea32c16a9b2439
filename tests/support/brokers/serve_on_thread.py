"""Runs the command line of `moldau serve` in the test process, for tests of its options and of a node's own exit."""

from __future__ import annotations

import asyncio
import signal
from collections.abc import Callable, Mapping
from contextlib import suppress
from unittest.mock import patch

from moldau.core.config.node_config import NodeConfig
from moldau.core.server.process import runner
from tests.support.brokers.process import START_S, StartFailed
from tests.support.brokers.threaded_broker import ThreadedBroker
from tests.support.cli.in_process import run_in_process


class ServeOnThread(ThreadedBroker):
    """The calling thread turns `command()` into settings, and a thread then runs the main loop of the process.

    That loop calls `runner.reduce_gc_frequency`, which the caller should replace.
    """

    def launch(self) -> None:
        self._run_command(lambda: None)

    def start(self, timeout_s: float = START_S) -> None:
        """Start and wait until it serves. As in a process, the command gets the error of a failed start."""

        def wait_ready() -> None:
            if error := self._ready.exception(timeout_s):
                self._join(timeout_s)
                raise error

        self._run_command(wait_ready)

    def wait(self, timeout_s: float | None = None) -> int:
        """Wait until it stops by itself, and return what the exit status would be."""
        self._join(timeout_s or START_S)
        return 0 if self._ended.result(0) else 1

    def _run_command(self, after_launch: Callable[[], None]) -> None:
        def serve(settings: Mapping[str, str]) -> int:
            with patch.object(self, "configs", settings):
                ThreadedBroker.launch(self)
            after_launch()
            return 0

        self.directory.mkdir(parents=True, exist_ok=True)
        _python, _option, _module, *arguments = self.command()
        with patch.object(runner, "serve", serve):
            code, _, messages = run_in_process(arguments, self.environment())
        with self.log_path.open("a") as log:
            log.write(messages)
        if code:
            raise StartFailed(messages)

    async def _serve(self, configs: NodeConfig) -> bool:
        loop = asyncio.get_running_loop()

        def add_signal_handler(number: int, handler: Callable[[], None]) -> None:
            def deliver(_: object) -> None:
                with suppress(RuntimeError):  # it has stopped by itself
                    loop.call_soon_threadsafe(handler)

            if number == signal.SIGTERM:
                self._stopping.add_done_callback(deliver)

        def report(_note: str) -> None:
            if not self._ready.done():
                self._ready.set_result(None)

        loop.add_signal_handler = add_signal_handler
        return await runner._serve(configs, report) == runner.EXIT_OK
