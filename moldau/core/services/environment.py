"""Defines what a service may use of the node that runs it."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from moldau.core.base.clock import Clock
    from moldau.core.base.executors import DoneCallback, Executor
    from moldau.core.base.files import Files
    from moldau.core.config.node_config import NodeConfig
    from moldau.core.log.remote.config import RemoteConfig
    from moldau.core.log.remote.jobs import Job
    from moldau.core.net.network_client import NetworkClient, NodeLogin


class RemoteJobs(Protocol):
    """Runs the jobs of tiered storage outside the event loop."""

    def run(self, job: Job, done: DoneCallback) -> None:
        """Start a job, and later call `done` on the loop with its result or exception."""

    def reconfigure(self, config: RemoteConfig) -> None:
        """Use these settings for later jobs."""

    def close(self) -> None:
        """Stop the jobs. No callback is called afterwards."""


class ServiceEnvironment(Protocol):
    """A node's settings, clock, disk, randomness, threads and connections. Simulations replace them."""

    configs: NodeConfig
    clock: Clock
    files: Files
    random: Callable[[int], bytes]

    def soon(self, call: Callable[[], None]) -> None:
        """Run `call` in the next loop iteration."""

    def later(self, delay_ms: int, call: Callable[[], None]) -> None:
        """Run `call` after a delay."""

    def connect(self, client_id: str, login: NodeLogin) -> NetworkClient:
        """Return a client for the brokers of another cluster. The caller must close it."""

    def worker(self, name: str, threads: int = 1) -> Executor:
        """Start a thread pool."""

    def remote_jobs(self, config: RemoteConfig) -> RemoteJobs:
        """Create the runner for the jobs of tiered storage."""
