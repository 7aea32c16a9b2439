"""What a bug report is told of a process."""

from __future__ import annotations

from pathlib import Path

from moldau.core.base.options import HIDDEN
from moldau.core.server.monitoring.diagnostics import redacted_settings
from tests.support.brokers.in_process import InProcessBroker


def test_it_names_threads_tasks_and_directories(tmp_path: Path) -> None:
    with InProcessBroker(tmp_path) as running:
        state = running.on_loop(running.broker.state)
    threads = state["threads"]
    directories = state["directories"]
    assert isinstance(threads, dict)
    assert isinstance(directories, list)
    assert any(name.startswith("broker ") for name in threads)
    assert any("executors.py" in frame for frames in threads.values() for frame in frames)
    assert (directories[0]["path"], directories[0]["partitions"]) == (str(tmp_path), 1)


def test_settings_that_may_hold_secrets_have_no_value() -> None:
    shown = redacted_settings(
        {
            "log.dirs": "/data",
            "ssl.key.password": "secret",
            "listener.name.outside.ssl.keystore.location": "/etc/broker.pem",
            "listener.name.outside.ssl.keystore.key": "secret",
            "listener.name.outside.plain.sasl.jaas.config": "secret",
            "delegation.token.secret.key": "secret",
            "nobody.knows.this": "secret",
        }
    )
    assert "secret" not in shown.values()
    assert shown["log.dirs"] == "/data"
    assert shown["listener.name.outside.ssl.keystore.location"] == "/etc/broker.pem"
    assert shown["nobody.knows.this"] == HIDDEN
