"""A broker embedded in a program, running on the program's own event loop.

    from moldau import Broker

    async with Broker() as broker:
        print(broker.bootstrap_servers)

It is the broker of `moldau serve` with different defaults: a free port on 127.0.0.1, and no initial rebalance delay for
groups. Without a data directory it is **ephemeral**: it uses a temporary directory, removes it when it stops, and never
syncs (`moldau.durability=page-cache`). With a data directory, acks=all means synced, as usual.

Signals, process limits and garbage collection are left to the program. Blocking clients need the broker in another
thread: use `moldau.testing`.
"""

from __future__ import annotations

import asyncio
import logging
import os
import tempfile
from collections.abc import Mapping
from types import TracebackType
from typing import Self

from moldau.core.base import defaults
from moldau.core.base.clock import Clock, SystemClock
from moldau.core.base.errors import ConfigError
from moldau.core.base.file_descriptors import raise_low_open_files_limit
from moldau.core.base.files import Files, OsFiles
from moldau.core.config.node_config import options, parse_node_config
from moldau.core.config.sources import RawSetting, load
from moldau.core.server.broker import BrokerServer
from moldau.core.server.environment import NodeEnvironment

log = logging.getLogger("moldau.embedded")

# The caller's config overrides these.
DEFAULTS = {"group.initial.rebalance.delay.ms": "0"}
EPHEMERAL_DEFAULTS = {
    **DEFAULTS,
    "moldau.durability": "page-cache",
    "moldau.log.reserve.bytes": "0",
    "offsets.topic.num.partitions": "1",
    "moldau.shutdown.timeout.ms": "1000",
}
ANY_ADDRESS = frozenset({"", "0.0.0.0", "::"})

Value = str | int | float | bool


class UnsyncedFiles(OsFiles):
    """File access without syncs, for a temporary data directory."""

    makes_room = False  # do not preallocate files, because that only speeds up syncs

    def sync_data(self, handle: int) -> None:
        """Skip the sync, because the data is temporary."""

    def sync_filesystem(self, handle: int) -> None:
        """Skip the sync, because the data is temporary."""

    def sync_directory(self, path: str) -> None:
        """Skip the sync, because the data is temporary."""

    def write_file(self, path: str, content: bytes, mode: int = 0o666) -> None:
        temporary = path + ".tmp"
        with open(temporary, "wb", opener=lambda name, flags: os.open(name, flags, mode)) as file:
            file.write(content)
        os.replace(temporary, path)


class Broker:
    """A broker on the running loop (asyncio or uvloop), used as an async context manager. It can be restarted.

    `data_dir` is the data directory; None makes the broker ephemeral. A `port` of 0 picks a free one. `config` has
    settings under Kafka's names, as strings, numbers or booleans. They override the defaults, and `listeners` overrides
    `port`. `clock` and `files` are for tests that control time or inject disk faults.
    """

    def __init__(
        self,
        data_dir: str | os.PathLike[str] | None = None,
        *,
        port: int = 0,
        config: Mapping[str, Value] | None = None,
        clock: Clock | None = None,
        files: Files | None = None,
    ) -> None:
        raise_low_open_files_limit()
        self._data_dir = None if data_dir is None else os.fspath(data_dir)
        self._port = port
        self._config = {key: _text(value) for key, value in (config or {}).items()}
        self.clock = clock or SystemClock()
        self.files = files or self._default_files()
        self._server: BrokerServer | None = None
        self._temporary: tempfile.TemporaryDirectory[str] | None = None

    @property
    def ephemeral(self) -> bool:
        """Whether the data is removed when the broker stops. It is not synced unless the config asks for it."""
        return self._data_dir is None and not self._config.keys() & {"log.dirs", "log.dir"}

    @property
    def server(self) -> BrokerServer:
        """The underlying server. Raises RuntimeError if the broker is not running."""
        if self._server is None:
            raise RuntimeError("the broker is not running: use it inside `async with`")
        return self._server

    @property
    def failed(self) -> bool:
        """Whether the metadata log directory, or every log directory, is offline. The log has the cause.

        `moldau serve` exits in this case; an embedding program decides for itself.
        """
        return self.server.failed.is_set()

    @property
    def port(self) -> int:
        """The port of the first listener. Raises RuntimeError if the broker is not running."""
        return self.server.endpoints[0].port

    @property
    def bootstrap_servers(self) -> str:
        """The address for clients, as host:port. Raises RuntimeError if the broker is not running."""
        endpoint = self.server.endpoints[0]
        host = "127.0.0.1" if endpoint.host in ANY_ADDRESS else endpoint.host
        return f"[{host}]:{endpoint.port}" if ":" in host else f"{host}:{endpoint.port}"

    async def start(self) -> None:
        """Start the broker and return once it accepts clients.

        Raises ConfigError for an invalid setting, StorageError for an unusable directory or port, and RuntimeError if
        it is already running. A failed start leaves nothing behind.
        """
        if self._server is not None:
            raise RuntimeError("the broker is running already")
        settings = self._settings()  # validate before creating anything
        if self.ephemeral:
            self._temporary = tempfile.TemporaryDirectory(prefix="moldau-", ignore_cleanup_errors=True)
            settings["log.dirs"] = self._temporary.name
        try:
            server = BrokerServer(NodeEnvironment(parse_node_config(settings), self.files, self.clock))
            await server.start()
        except BaseException:
            await self._remove()
            raise
        self._server = server
        if self.ephemeral:
            log.info(
                "an ephemeral broker is listening on %s: its data is not synced and is removed when it stops",
                self.bootstrap_servers,
            )

    async def stop(self) -> bool:
        """Shut down cleanly. Return True if all acknowledged data is on disk, or the broker is ephemeral.

        Calling it twice is safe.
        """
        server = self._server
        self._server = None
        if server is None:
            return True
        try:
            return await server.stop(keep=self._temporary is None)
        finally:
            await self._remove()

    async def __aenter__(self) -> Self:
        await self.start()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.stop()

    def _settings(self) -> dict[str, str]:
        """Validate the caller's config and merge it with the defaults. MOLDAU_DEFAULTS is the only variable read.

        Raise ConfigError for an invalid setting. The temporary directory of an ephemeral broker is added later.
        """
        explicit = {key: RawSetting(text, "config") for key, text in self._config.items()}
        if self._data_dir is not None:
            if explicit.keys() & {"log.dirs", "log.dir"}:
                raise ConfigError("config: log.dirs and data_dir are both set; use only one of them")
            explicit["log.dirs"] = RawSetting(self._data_dir, "data_dir")
        explicit.setdefault("listeners", RawSetting(f"PLAINTEXT://127.0.0.1:{self._port}", "port"))
        mode = EPHEMERAL_DEFAULTS if self.ephemeral else DEFAULTS
        environment = {defaults.VARIABLE: os.environ.get(defaults.VARIABLE, "")}
        loaded = load(options(), flags=explicit, environment=environment, files=(), mode=mode)
        for warning in loaded.warnings:
            log.warning("%s", warning)
        return loaded.values

    def _default_files(self) -> Files:
        durability = self._config.get("moldau.durability", EPHEMERAL_DEFAULTS["moldau.durability"])
        return UnsyncedFiles() if self.ephemeral and durability == "page-cache" else OsFiles()

    async def _remove(self) -> None:
        """Remove an ephemeral broker's directory, in a thread because it may hold many files."""
        temporary = self._temporary
        self._temporary = None
        if temporary is not None:
            await asyncio.to_thread(temporary.cleanup)


def _text(value: Value) -> str:
    if isinstance(value, bool):
        return "true" if value else "false"
    return str(value)
