"""Runs a `moldau` command line in the test process, with the results of a child process but not its start-up time."""

from __future__ import annotations

import io
import os
import tempfile
from collections.abc import Mapping, Sequence
from contextlib import redirect_stderr, redirect_stdout
from unittest import mock

from moldau.cli.main import run

# These only ask a cluster and print. Others read or write file descriptors, and need `run_with_files`.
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


def run_with_files(
    arguments: Sequence[str], environment: Mapping[str, str], stdin: bytes = b""
) -> tuple[int, bytes, str]:
    """Like `run_in_process`, for any command that ends by itself. Standard input and output are regular files."""
    err = io.TextIOWrapper(io.BytesIO(), "utf-8", write_through=True)
    with (
        tempfile.TemporaryFile("w+", encoding="utf-8") as source,
        tempfile.TemporaryFile("w+", encoding="utf-8") as out,
        mock.patch.dict(os.environ, environment, clear=True),
        mock.patch("sys.stdin", source),
        redirect_stdout(out),
        redirect_stderr(err),
    ):
        source.buffer.write(stdin)
        source.seek(0)
        code = run(arguments)
        out.seek(0)
        return code, out.buffer.read(), err.buffer.getvalue().decode()
