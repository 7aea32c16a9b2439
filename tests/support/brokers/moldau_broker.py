"""Moldau as a child process: `moldau serve`, as a user starts it."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

from moldau.core.base import defaults
from moldau.core.config.sasl_config import is_secret
from tests.support.brokers.fork_server import Fork, ForkServer, can_fork
from tests.support.brokers.process import BrokerProcess

# What tests want of every broker: no wait before the first rebalance, and the loopback listener only.
TEST_CONFIGS = {"group.initial.rebalance.delay.ms": "0"}

# Less would not do: the lines before it name files, and a test's directory has the test's name.
READY = b"moldau is ready: "


class MoldauBroker(BrokerProcess):
    """`moldau serve` from the environment the tests run in."""

    name = "moldau"
    fork_server: ForkServer | None = None  # if set, it starts the brokers of this version that have no wrapper

    def __init__(self, directory: Path, configs: dict[str, str] | None = None, *, port: int | None = None) -> None:
        super().__init__(directory, {**TEST_CONFIGS, **(configs or {})}, port=port)
        self._log_start = 0
        self.source: Path | None = None  # where another version's package is; see brokers/earlier_releases.py

    def command(self) -> list[str]:
        open_ones = {key: value for key, value in self.configs.items() if not is_secret(key)}
        overrides = [part for key, value in open_ones.items() for part in ("-X", f"{key}={value}")]
        return [
            sys.executable,
            "-m",
            "moldau",
            "serve",
            "--data-dir",
            str(self.data_dir),
            "--listener",
            f"{self.host}:{self.port}",
            *(part for each in self.more_listeners for part in ("--listener", each)),
            *overrides,
        ]

    def environment(self) -> dict[str, str]:
        """Secrets go by variables: the list of processes is for everybody."""
        secret = {variable_of(key): value for key, value in self.configs.items() if is_secret(key)}
        environment = {**super().environment(), **secret}
        if self.source is not None:
            environment["PYTHONPATH"] = str(self.source)
            environment.pop(defaults.VARIABLE, None)  # a release before 0.7 rejects it as an unknown setting
        return environment

    def _spawn(self) -> subprocess.Popen[bytes] | Fork:
        command = [*self.prefix, *self.entrance, *self.command()]
        if self.fork_server is None or not can_fork(command, self.environment()):
            return super()._spawn()
        return self.fork_server.start(command, self.directory, self.environment(), self.log_path)

    def prepare(self) -> None:
        # The directory itself is left to the broker, as for a new user. A ready line of an earlier run does not count.
        self._log_start = self.log_path.stat().st_size if self.log_path.exists() else 0

    def is_ready(self) -> bool:
        with self.log_path.open("rb") as log:
            log.seek(self._log_start)
            return any(READY in line for line in log.read().splitlines(keepends=True) if line.endswith(b"\n"))

    def topic_configs(self, mode: str) -> dict[str, str]:
        return {"moldau.durability": mode}


def variable_of(key: str) -> str:
    """The name of a setting's variable, by the rule of Kafka's image."""
    return "MOLDAU_" + key.translate({ord("."): "_", ord("_"): "__", ord("-"): "___"}).upper()
