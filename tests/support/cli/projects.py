"""Runs a project's platform file as a user would, on free ports."""

from __future__ import annotations

import json
import subprocess
import sys
import tomllib
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from pathlib import Path

from moldau.client.config import Connection
from moldau.client.pipeline.monitor import PipelineMonitor
from tests.support.brokers.process import START_S, clean_environment
from tests.support.waiting import wait_until

MOLDAU = (sys.executable, "-m", "moldau")


def free_ports(project: Path) -> list[str]:
    """The flags that keep its parts off their default ports."""
    sections = tomllib.loads((project / "platform.toml").read_text())
    return [
        f"--set={each}.listener=127.0.0.1:0"
        for each in ("broker", "registry", "connect", "console", "sql")
        if each in sections
    ]


@contextmanager
def running(
    command: Sequence[str], cwd: Path, state: Path, variables: Mapping[str, str] | None = None
) -> Iterator[dict[str, str]]:
    """The addresses of a platform that is ready. After the block, SIGTERM must end it with 0."""
    output = state.with_name("up.out")
    environment = {**clean_environment(), **(variables or {})}
    with output.open("wb") as file:
        process = subprocess.Popen(command, cwd=cwd, env=environment, stdout=file, stderr=file)

    def is_ready() -> bool:
        assert process.poll() is None, output.read_text()
        return "\nready" in output.read_text()

    try:
        wait_until(is_ready, "the platform is ready", timeout_s=START_S)
        yield json.loads((state / "addresses.json").read_text())
    finally:
        process.terminate()
        code = process.wait(100)
        print(output.read_text())
    assert code == 0


def wait_until_records_move(addresses: Mapping[str, str], nodes: Sequence[str]) -> None:
    """Wait until the pipeline map has shown a rate for each of these nodes, such as `topic:logs`."""

    def urls(kind: str) -> dict[str, str]:
        return {name.removeprefix(kind): url for name, url in addresses.items() if name.startswith(kind)}

    connection = Connection.build(addresses["bootstrap"], "")
    idle = set(nodes)
    with closing(
        PipelineMonitor(connection, addresses.get("connect"), urls("streams."), urls("projections."))
    ) as monitor:

        def all_have_moved() -> bool:
            graph = monitor.sample()
            assert [node for node in graph.nodes if node.error_count] == []
            idle.difference_update(node.id for node in graph.nodes if node.rate)
            return not idle

        try:
            wait_until(all_have_moved, "records move", timeout_s=100.0)
        finally:
            print("without a rate:", idle)
