"""Whole nodes that come back with an empty disk, in the simulation; and nodes that format only once."""

from __future__ import annotations

import os
import shutil
from pathlib import Path

import pytest

from moldau.core.base.clock import SystemClock
from moldau.core.base.errors import StorageError
from moldau.core.base.files import OsFiles
from moldau.core.config.node_config import parse_node_config
from moldau.core.metadata.topics.topic_creation import NewTopic
from moldau.core.server.cluster.log_directories import create_formatter, open_directories
from tests.support.faults.memory_files import MemoryFiles
from tests.support.scale import prove_after_first
from tests.support.virtual_cluster.cluster_simulation import World


@pytest.mark.slow
@pytest.mark.parametrize(
    ("minimum", "lost"), prove_after_first([(1, 1), (2, None), (1, None), (2, 1), (1, 2), (2, 2), (1, 3), (2, 3)])
)
def test_after_a_power_cut_preferred_replicas_soon_lead_again(minimum: int, lost: int | None) -> None:
    world = World(2)
    world.network.losses = world.network.doubles = 0.0
    world._common["min.insync.replicas"] = str(minimum)
    machines = world.machines.values()
    for machine in machines:
        machine.start()
    world.run(8000)
    (active,) = [each.broker.controller for each in machines if each.broker.controller.writer.active]
    active.create_topics([NewTopic("wide", 3, 3)])
    world.run(2000)
    for machine in machines:
        machine.stop(power=True)
    if lost is not None:
        world.machines[lost].disk = MemoryFiles()
    for machine in machines:
        machine.start()
    world.run(25_000)
    partitions = world.machines[1].broker.controller.image.topics_by_name["wide"].partitions
    world.close()
    assert [(each.leader, len(each.isr)) for each in partitions] == [(each.replicas[0], 3) for each in partitions]


class Formatted(Exception):
    """The start got as far as opening the logs."""


def start(settings: dict[str, str]) -> None:
    def make(_path: str) -> None:
        raise Formatted

    config = parse_node_config(settings).broker
    open_directories(config, create_formatter(config, OsFiles(), SystemClock(), os.urandom), make)  # type: ignore[arg-type]


def test_with_a_marker_a_node_formats_once(tmp_path: Path) -> None:
    settings = {"log.dirs": str(tmp_path / "data"), "moldau.auto.format.marker.dir": str(tmp_path / "markers")}
    for _ in range(2):
        with pytest.raises(Formatted):
            start(settings)
    assert (tmp_path / "data/__cluster_metadata-0/self-formatted").read_bytes() == b""
    shutil.rmtree(tmp_path / "data")
    with pytest.raises(StorageError, match=r"is its disk mounted.*markers/node-1"):
        start(settings)
    assert not any((tmp_path / "data").iterdir())
    (tmp_path / "markers/node-1").unlink()
    with pytest.raises(Formatted):
        start(settings)


def test_without_automatic_formatting_only_a_formatted_directory_starts(tmp_path: Path) -> None:
    settings = {"log.dirs": str(tmp_path), "moldau.auto.format.enable": "false"}
    with pytest.raises(StorageError, match="moldau storage format"):
        start(settings)
    for each in ({"log.dirs": str(tmp_path)}, settings):
        with pytest.raises(Formatted):
            start(each)
