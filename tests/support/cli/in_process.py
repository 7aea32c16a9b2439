"""Runs a `moldau` command line in the test process, with the results of a child process but not its start-up time."""

from __future__ import annotations

import io
import os
from collections.abc import Mapping, Sequence
from contextlib import redirect_stderr, redirect_stdout
from unittest import mock

from moldau.cli.main import run

# These only ask a cluster and print. The others use pipes, signals, files or threads, and need a process.
ADMIN_COMMANDS = {"acl", "cluster", "group", "quota", "topic", "txn", "user"}


def run_in_process(
    arguments: Sequence[str], environment: Mapping[str, str], stdin: bytes = b""
) -> tuple[int, str, str]:
    """Return the exit code, standard output and standard error of one of the `ADMIN_COMMANDS`."""
    out, err = (io.TextIOWrapper(io.BytesIO(), "utf-8", write_through=True) for _ in range(2))
    with (
        mock.patch.dict(os.environ, environment, clear=True),
        mock.patch("sys.stdin", io.TextIOWrapper(io.BytesIO(stdin), "utf-8")),
        redirect_stdout(out),
        redirect_stderr(err),
    ):
        code = run(arguments)
    return code, out.buffer.getvalue().decode(), err.buffer.getvalue().decode()
