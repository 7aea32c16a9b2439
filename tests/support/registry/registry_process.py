"""`moldau registry` as a child process, as a user starts it."""

from __future__ import annotations

import sys
from pathlib import Path

from tests.support.brokers.process import BrokerProcess


class RegistryProcess(BrokerProcess):
    """A registry on a cluster. `options`: further ones of the command."""

    name = "registry"

    def __init__(self, directory: Path, cluster: str, *options: str) -> None:
        super().__init__(directory)
        self._cluster = cluster
        self._options = options

    @property
    def url(self) -> str:
        return f"http://{self.bootstrap}"

    def command(self) -> list[str]:
        return [
            sys.executable,
            "-m",
            "moldau",
            "registry",
            "-b",
            self._cluster,
            "--listener",
            self.bootstrap,
            *self._options,
        ]

    def prepare(self) -> None:
        pass

    def is_ready(self) -> bool:
        return b"the schema registry serves" in self.log_path.read_bytes()

    def topic_configs(self, mode: str) -> dict[str, str]:
        """It has no topics of its own."""
        raise ValueError(mode)
