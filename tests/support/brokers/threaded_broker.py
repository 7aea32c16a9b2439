"""Brokers with the interface of `MoldauBroker` that run on threads of the test process, including tiered storage.

With tiered storage, each start of `moldau serve` starts three interpreters. These brokers start none. They keep their
ports across restarts, write a log of their own and have a control socket, but they cannot be killed.
"""

from __future__ import annotations

import asyncio
import logging
import threading
from collections.abc import Iterator
from concurrent.futures import Future
from contextlib import contextmanager
from functools import cache, partial
from pathlib import Path

import msgspec

from moldau.core.base.decoding import prepared
from moldau.core.base.executors import DoneCallback, Executor
from moldau.core.base.log_format import MOLDAU_LOGGER, ConsoleFormatter
from moldau.core.config.node_config import NodeConfig
from moldau.core.log.remote.config import RemoteConfig
from moldau.core.log.remote.jobs import Job
from moldau.core.log.remote.object_store import RemoteError
from moldau.core.server.broker import BrokerServer
from moldau.core.server.environment import NodeEnvironment
from moldau.core.server.monitoring.control_socket import ControlSocket
from moldau.core.server.process.runner import loop_factory
from moldau.core.server.subprocesses.remote_child import RateLimit
from moldau.core.server.subprocesses.remote_messages import FAILURES, Request, line_of
from moldau.core.services.tiering.open_bucket import open_bucket
from tests.support.brokers.cluster import NODES, Cluster
from tests.support.brokers.moldau_broker import MoldauBroker
from tests.support.brokers.node_settings import node_config
from tests.support.brokers.process import START_S, StartFailed

SMALL_INTERNAL_TOPICS = {"offsets.topic.num.partitions": "1", "transaction.state.log.num.partitions": "1"}
JOB_THREADS = 2

_logger = logging.getLogger(MOLDAU_LOGGER)


class ThreadedBroker(MoldauBroker):
    """A broker on a thread. `kill` stops it in order, because a context manager calls that after a failure."""

    def __init__(self, directory: Path, configs: dict[str, str] | None = None) -> None:
        super().__init__(directory, {**SMALL_INTERNAL_TOPICS, **(configs or {})})
        self._thread: threading.Thread | None = None

    @classmethod
    def like(cls, process: MoldauBroker) -> ThreadedBroker:
        """Return a broker with the folder, settings and listeners of a process that has not been started."""
        broker = cls(process.directory, process.configs)
        broker.port = process.port
        broker.more_listeners = process.more_listeners
        return broker

    @property
    def running(self) -> bool:
        return self._thread is not None and self._thread.is_alive()

    def launch(self) -> None:
        self.directory.mkdir(parents=True, exist_ok=True)
        listeners = ",".join([f"PLAINTEXT://{self.bootstrap}", *self.more_listeners])
        configs = node_config({"log.dirs": str(self.data_dir), "listeners": listeners, **self.configs})
        self._ready: Future[None] = Future()
        self._stopping: Future[None] = Future()
        self._ended: Future[bool] = Future()
        self._thread = threading.Thread(target=self._run, args=(configs,), name=f"broker-{self.port}", daemon=True)
        self._log = _ThreadLog(self.log_path, self._thread.name)
        self._thread.start()

    def wait_ready(self, timeout_s: float = START_S) -> None:
        if error := self._ready.exception(timeout_s):
            self._join(timeout_s)
            raise StartFailed(f"{error}\n{self.log_tail()}") from error

    def stop(self, timeout_s: float = 60.0) -> int:
        """Stop in order, and return what the exit status would be."""
        if self._thread is None:
            return 0
        self._stopping.set_result(None)
        self._join(timeout_s)
        return 0 if self._ended.result(0) else 1

    def kill(self) -> None:
        self.stop()

    @contextmanager
    def frozen(self) -> Iterator[None]:
        """Block the broker's event loop. As after SIGSTOP, its connections stay open."""
        is_frozen = threading.Event()
        thawed = threading.Event()
        self._loop.call_soon_threadsafe(lambda: is_frozen.set() or thawed.wait())
        try:
            assert is_frozen.wait(START_S)
            yield
        finally:
            thawed.set()

    def _join(self, timeout_s: float) -> None:
        thread = self._thread
        self._thread = None
        assert thread is not None
        thread.join(timeout_s)
        self._log.close()
        assert not thread.is_alive(), "the broker did not stop"

    def _run(self, configs: NodeConfig) -> None:
        try:
            with asyncio.Runner(loop_factory=loop_factory(configs.broker.loop)) as runner:
                self._ended.set_result(runner.run(self._serve(configs)))
        except Exception as error:
            (self._ended if self._ready.done() else self._ready).set_exception(error)

    async def _serve(self, configs: NodeConfig) -> bool:
        self._loop = asyncio.get_running_loop()
        broker = BrokerServer(_Environment(configs))
        await broker.start()
        control = ControlSocket(lambda: broker.directories.opened, broker.state, broker.coordinators.share.backups)
        await control.listen(broker.directories.metadata.path)
        self._ready.set_result(None)
        await asyncio.wrap_future(self._stopping)
        control.close()
        is_clean = await broker.stop()
        assert not broker.failed.is_set(), broker.failure  # a process would have exited
        return is_clean


class ThreadedCluster(Cluster):
    """`ThreadedBroker`s that form a cluster."""

    def __init__(self, directory: Path, configs: dict[str, str] | None = None, *, nodes: int = NODES) -> None:
        super().__init__(directory, configs, nodes=nodes)
        self.nodes = {id: ThreadedBroker.like(node) for id, node in self.nodes.items()}


class _ThreadLog(logging.FileHandler):
    """Writes the messages of one broker's threads to a file, from its creation until `close`."""

    _open_count = 0
    _earlier_level = logging.NOTSET

    def __init__(self, path: Path, thread_prefix: str) -> None:
        super().__init__(path, encoding="utf-8")
        self.setFormatter(ConsoleFormatter())
        self.addFilter(lambda record: record.threadName.startswith(thread_prefix))
        if not _ThreadLog._open_count:
            _ThreadLog._earlier_level = _logger.level
            _logger.setLevel(logging.INFO)
        _ThreadLog._open_count += 1
        _logger.addHandler(self)

    def close(self) -> None:
        if self in _logger.handlers:
            _logger.removeHandler(self)
            _ThreadLog._open_count -= 1
            if not _ThreadLog._open_count:
                _logger.setLevel(_ThreadLog._earlier_level)
        super().close()


class _Environment(NodeEnvironment):
    def worker(self, name: str, threads: int = 1) -> Executor:
        return super().worker(f"{threading.current_thread().name}-{name}", threads)

    def remote_jobs(self, config: RemoteConfig) -> _RemoteThreads:
        return _RemoteThreads(self, config)


class _RemoteThreads:
    """Replaces `RemoteProcesses`. Jobs and results are still encoded, and failures keep only their kind and text."""

    def __init__(self, env: NodeEnvironment, config: RemoteConfig) -> None:
        self._files = env.files
        self._pools = {writes: env.worker("remote", JOB_THREADS) for writes in (True, False)}
        self._limits = {writes: RateLimit() for writes in (True, False)}
        self._is_closed = False
        self.reconfigure(config)

    def reconfigure(self, config: RemoteConfig) -> None:
        self._limits[True].bytes_per_second = config.copy_bytes_per_second
        self._limits[False].bytes_per_second = config.fetch_bytes_per_second
        self._bucket = cache(partial(self._open_bucket, config))

    def run(self, job: Job, done: DoneCallback) -> None:
        if not self._is_closed:
            self._pools[job.writes].submit(partial(self._work, line_of(Request(job=job))), partial(self._reply, done))

    def close(self) -> None:
        self._is_closed = True

    def _open_bucket(self, config: RemoteConfig, writes: bool):
        return open_bucket(config, self._limits[writes].spend)

    def _work(self, line: bytes) -> object:
        if self._is_closed:
            return None
        job = msgspec.json.decode(line, type=prepared(Request)).job
        result = msgspec.json.encode(job.run(self._bucket(job.writes), self._files))
        return msgspec.json.decode(result, type=prepared(job.result))

    def _reply(self, done: DoneCallback, result: object, error: BaseException | None) -> None:
        if error is not None:
            error = next((kind for kind in FAILURES.values() if isinstance(error, kind)), RemoteError)(str(error))
        if not self._is_closed:
            done(result, error)
