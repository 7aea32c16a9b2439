"""The file in which a worker without a cluster keeps the topics that its connectors have used.

    {"version": 1, "topics": {NAME: [TOPIC, ...]}}

A cluster has them in its status topic. The file is replaced by a rename and not synced: a missing or damaged one only
costs the topics of connectors that have not used them since.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Collection, Mapping
from pathlib import Path
from typing import Literal

import msgspec

from moldau.core.base.documents import load_struct
from moldau.core.base.log_limiter import LogLimiter

logger = logging.getLogger("moldau.connect")


class _Content(msgspec.Struct):
    version: Literal[1]
    topics: dict[str, list[str]]


class ActiveTopicsFile:
    """Beside the worker's connector file. Nothing is created before a connector uses a topic. Not thread-safe."""

    def __init__(self, connector_file: Path) -> None:
        self._path = Path(f"{connector_file}.topics")
        self._warnings = LogLimiter(logger)
        try:
            self._stored = load_struct(self._path.read_bytes(), _Content).topics
        except (OSError, ValueError):
            self._stored = {}

    def of(self, connector: str) -> set[str]:
        """The stored topics of a connector."""
        return set(self._stored.get(connector, ()))

    def update(self, topics: Mapping[str, Collection[str]]) -> None:
        """Store the topics of these connectors, if they have changed. Others keep theirs; none removes a connector."""
        merged = {name: sorted(used) for name, used in {**self._stored, **topics}.items() if used}
        if merged == self._stored:
            return
        self._stored = merged
        temporary = Path(f"{self._path}.{os.getpid()}.tmp")
        try:
            self._path.parent.mkdir(0o700, parents=True, exist_ok=True)
            temporary.write_bytes(msgspec.json.encode(_Content(1, merged)))
            temporary.replace(self._path)
        except OSError as error:
            self._warnings.warn(
                "the connectors' active topics will not survive a restart: %s", error, level=logging.INFO
            )
