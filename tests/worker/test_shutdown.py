"""Signals ask for a stop; the second Ctrl-C does not wait for it."""

from __future__ import annotations

import signal
from concurrent.futures import ThreadPoolExecutor

import pytest

from moldau.worker.shutdown import ShutdownFlag, shutdown_on_signals


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_a_signal_asks_for_a_stop(number: signal.Signals) -> None:
    before = signal.getsignal(number)
    stopping = ShutdownFlag()
    with shutdown_on_signals(stopping):
        assert not stopping.is_requested
        signal.raise_signal(number)
        assert stopping.wait(0.0)
    assert signal.getsignal(number) is before


def test_a_second_ctrl_c_ends_at_once() -> None:
    with shutdown_on_signals(ShutdownFlag()):
        signal.raise_signal(signal.SIGTERM)
        signal.raise_signal(signal.SIGTERM)  # who sends that again still wants an orderly stop
        with pytest.raises(KeyboardInterrupt):
            signal.raise_signal(signal.SIGINT)


def test_another_thread_is_told_to_use_a_process() -> None:
    def run() -> None:
        with shutdown_on_signals(ShutdownFlag()):
            pass

    with ThreadPoolExecutor() as pool, pytest.raises(ValueError, match=r"main thread.*own process"):
        pool.submit(run).result()
