"""Runs the commands of the shop's programs in the test process, which saves an interpreter's start."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import AbstractContextManager, contextmanager, nullcontext
from unittest import mock

from moldau.cli.main import run
from moldau.client.pipeline.last_report import STATUS_DIR
from moldau.worker.shutdown import ShutdownFlag
from tests.support.apps.shop_processes import ShopProcess


def run_here(program: ShopProcess) -> int:
    """Run a program or projection that ends by itself, and return its exit status."""
    with _environment_of(program, {}):
        return run(program.arguments)


@contextmanager
def running_here(program: ShopProcess, **environment: str) -> Iterator[Future[int]]:
    """Run a stream program on a thread until the block ends, and yield its future exit status."""
    stopping = ShutdownFlag()
    with (
        _environment_of(program, environment),
        mock.patch.multiple(
            "moldau.streams.runtime.process",
            ShutdownFlag=lambda: stopping,
            shutdown_on_signals=nullcontext,
            set_up_logging=lambda *_: None,
            reduce_gc_frequency=lambda: None,
        ),
        ThreadPoolExecutor(1) as thread,
    ):
        try:
            yield thread.submit(run, program.arguments)
        finally:
            stopping.request()


def _environment_of(program: ShopProcess, more: dict[str, str]) -> AbstractContextManager[object]:
    sys.modules.pop("tests.support.apps.shop", None)  # the module reads the environment, and an App runs only once
    return mock.patch.dict(os.environ, {STATUS_DIR: program.status_dir, **more})
