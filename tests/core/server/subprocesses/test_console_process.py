"""How a broker starts its web console, and what it does when that ends. A whole one: tests/console/test_browser.py."""

from __future__ import annotations

import asyncio
import logging

import pytest

from moldau.core.base.supervision import ChildProcess
from moldau.core.config.node_config import parse_node_config
from moldau.core.server.subprocesses import console_process as module
from moldau.core.server.subprocesses.console_process import ConsoleProcess, command
from tests.support.waiting import async_wait_until


def line(listeners: str, **more: str) -> str:
    given = {key.replace("_", "."): text for key, text in more.items()}
    config = parse_node_config(
        {"log.dirs": "/x", "listeners": listeners, "moldau.console.listener": "127.0.0.1:1", **given}
    )
    return " ".join(command(config.broker, config.broker.endpoints()))


def test_it_uses_the_listener_where_people_log_in() -> None:
    assert "--bootstrap 127.0.0.1:9092 " in line("PLAINTEXT://0.0.0.0:9092")
    both = line("PLAINTEXT://127.0.0.1:1,SASL_PLAINTEXT://[::1]:2", sasl_enabled_mechanisms="SCRAM-SHA-512")
    assert "--bootstrap [::1]:2 " in both
    assert both.endswith("security.protocol=SASL_PLAINTEXT")
    assert "--command-config /c " in line("PLAINTEXT://127.0.0.1:1", moldau_console_config="/c")


@pytest.mark.parametrize(("listener", "starts"), [("", 0), ("127.0.0.1:1", 1)])
def test_it_is_started_only_with_a_listener(monkeypatch: pytest.MonkeyPatch, listener: str, starts: int) -> None:
    config = parse_node_config({"log.dirs": "/x", "moldau.console.listener": listener}).broker
    started: list[tuple[str, ...]] = []

    def spawn(arguments: list[str]) -> ChildProcess:
        started.append(tuple(arguments))
        return ChildProcess(["sleep", "600"])

    monkeypatch.setattr(module, "ChildProcess", spawn)

    async def live() -> None:
        process = ConsoleProcess(config, config.endpoints())
        process.start()
        await asyncio.sleep(0)  # lets its task run; `stop` would cancel it before its first step
        await process.stop(60)

    asyncio.run(live())
    assert started == [tuple(command(config, config.endpoints()))] * starts


@pytest.mark.parametrize(("status", "starts"), [(2, 1), (7, 3)])
def test_a_dead_console_is_restarted_unless_its_settings_are_wrong(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, status: int, starts: int
) -> None:
    config = parse_node_config({"log.dirs": "/x", "moldau.console.listener": "127.0.0.1:1"}).broker
    monkeypatch.setattr(module, "RESTART_DELAY_S", 0.0)
    ended = [f"the console exited with code {status}"]

    async def live() -> None:
        process = ConsoleProcess(config, config.endpoints())
        process._command = ["/bin/sh", "-c", f"exit {status}"]
        process.start()
        await async_wait_until(lambda: sum(ended[0] in text for text in caplog.messages) >= starts)
        await process.stop(60)

    with caplog.at_level(logging.ERROR):
        asyncio.run(live())
    assert len(caplog.messages) >= starts
    assert ("will not be restarted" in caplog.text) is (status == 2)
