"""Signals that end a command in order."""

from __future__ import annotations

import asyncio
import io
import os
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import ExitStack

import pytest

from moldau.cli.common.signals import (
    ShutdownGuard,
    check_pipe_open,
    deferred_interrupts,
    interrupted_by_signals,
    run_until_signal,
)
from tests.support.scale import only_in_prove


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGHUP])
def test_sigterm_and_sighup_interrupt_only_inside_the_block(number: signal.Signals) -> None:
    before = signal.signal(number, signal.SIG_DFL)  # it may be ignored where the tests run under nohup
    try:
        with pytest.raises(KeyboardInterrupt), interrupted_by_signals():
            os.kill(os.getpid(), number)
        assert signal.getsignal(number) is signal.SIG_DFL
    finally:
        signal.signal(number, before)


def test_an_ignored_sighup_stays_ignored() -> None:
    before = signal.signal(signal.SIGHUP, signal.SIG_IGN)
    try:
        with interrupted_by_signals():
            os.kill(os.getpid(), signal.SIGHUP)
            assert signal.getsignal(signal.SIGHUP) is signal.SIG_IGN
    finally:
        signal.signal(signal.SIGHUP, before)


@pytest.fixture
def _ctrl_c_raises() -> Iterator[None]:
    before = signal.signal(signal.SIGINT, signal.default_int_handler)
    yield
    signal.signal(signal.SIGINT, before)


@pytest.mark.usefixtures("_ctrl_c_raises")
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_a_signal_cancels_a_coroutine_only_where_it_waits(number):
    steps = []

    async def work():
        try:
            signal.raise_signal(number)
            steps.append("continued")
            await asyncio.Event().wait()
        finally:
            await asyncio.sleep(0)
            steps.append("cleaned up")

    with pytest.raises(KeyboardInterrupt):
        run_until_signal(work())
    assert steps == ["continued", "cleaned up"]


@pytest.mark.usefixtures("_ctrl_c_raises")
def test_a_second_ctrl_c_ends_a_process_whose_event_loop_is_blocked(monkeypatch):
    exit_codes = []
    monkeypatch.setattr(os, "_exit", exit_codes.append)

    async def work():
        signal.raise_signal(signal.SIGINT)
        signal.raise_signal(signal.SIGTERM)
        assert exit_codes == []
        signal.raise_signal(signal.SIGINT)

    run_until_signal(work())
    assert exit_codes == [130]


def test_a_cancellation_without_a_signal_is_not_reported_as_ctrl_c():
    async def work():
        raise asyncio.CancelledError

    with pytest.raises((asyncio.CancelledError, KeyboardInterrupt)) as raised:
        run_until_signal(work())
    assert raised.type is asyncio.CancelledError


def interrupt() -> None:
    os.kill(os.getpid(), signal.SIGINT)


@pytest.mark.usefixtures("_ctrl_c_raises")
def test_a_deferred_interrupt_is_raised_when_it_is_let_through() -> None:
    with deferred_interrupts() as let_through:
        let_through()
        interrupt()
        with pytest.raises(KeyboardInterrupt):
            let_through()
    assert signal.getsignal(signal.SIGINT) is signal.default_int_handler


@pytest.mark.usefixtures("_ctrl_c_raises")
def test_a_held_interrupt_is_not_lost_at_the_end() -> None:
    with pytest.raises(KeyboardInterrupt), deferred_interrupts():
        interrupt()


@pytest.mark.usefixtures("_ctrl_c_raises")
def test_the_second_interrupt_is_not_held() -> None:
    with deferred_interrupts() as let_through:
        interrupt()
        with pytest.raises(KeyboardInterrupt):
            interrupt()
        let_through()  # one was enough


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_a_signal_raises_at_the_next_check_and_only_once(number: signal.Signals) -> None:
    before = signal.getsignal(number)
    with ShutdownGuard(grace_s=60) as ending:
        ending.check()
        os.kill(os.getpid(), number)
        with pytest.raises(KeyboardInterrupt):
            ending.check()
        ending.check()  # the last steps may ask as well
    assert signal.getsignal(number) is before


def test_a_signal_that_nobody_checked_for_is_not_lost() -> None:
    with pytest.raises(KeyboardInterrupt), ShutdownGuard(grace_s=60):
        os.kill(os.getpid(), signal.SIGINT)


@pytest.mark.parametrize("begin", ["signal", "by itself"])
def test_the_process_exits_when_the_grace_period_is_over(begin: str, capfd: pytest.CaptureFixture[str]) -> None:
    codes: list[int] = []
    ended = threading.Event()

    def end(code: int) -> None:
        codes.append(code)
        ended.set()

    with ShutdownGuard(grace_s=0, end=end) as ending:
        ending.exit_message = lambda: "something is left over"
        if begin == "signal":
            os.kill(os.getpid(), signal.SIGINT)
        else:
            ending.begin()
        assert ended.wait(60)
        if begin == "signal":
            with pytest.raises(KeyboardInterrupt):
                ending.check()
    assert codes == [130]
    assert capfd.readouterr().err == "something is left over\n"


def test_work_that_ends_within_the_grace_period_is_not_cut_short() -> None:
    with ShutdownGuard(grace_s=60, end=lambda _: pytest.fail("it had a minute")) as ending:
        ending.begin()


@pytest.mark.slow
@pytest.mark.parametrize(
    "command", [["consume", "t", "-g", "g"], ["produce", "t"], ["bench", "produce"], *only_in_prove(["consume", "t"])]
)
def test_ctrl_c_ends_a_command_whose_broker_does_not_answer(command: list[str]) -> None:
    with ExitStack() as stack:
        silent = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        address = f"127.0.0.1:{silent.getsockname()[1]}"
        # Another test's client may still try this port. Its request does not mean that the command has started.
        stack.enter_context(socket.create_connection(silent.getsockname())).sendall(b"another client")
        options = ["-b", address, "--timeout", "3600", "-X", "client.id=interrupted"]
        process = stack.enter_context(
            subprocess.Popen(
                [sys.executable, "-m", "moldau", *command, *options],
                stdin=subprocess.PIPE,
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
            )
        )
        stack.callback(process.kill)
        waiting = b""
        while b"interrupted" not in waiting:
            waiting = stack.enter_context(silent.accept()[0]).recv(4096)
        process.send_signal(signal.SIGINT)
        assert process.wait(60) == 130


def test_a_pipe_without_readers_is_noticed_without_a_write() -> None:
    reader, writer = os.pipe()
    with os.fdopen(writer, "wb") as output:
        check_pipe_open(output)
        os.close(reader)
        with pytest.raises(BrokenPipeError):
            check_pipe_open(output)


def test_output_that_is_no_pipe_has_no_readers_to_lose() -> None:
    check_pipe_open(io.BytesIO())
    with open(os.devnull, "wb") as output:
        check_pipe_open(output)
