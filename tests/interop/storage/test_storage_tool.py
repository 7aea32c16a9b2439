"""`moldau storage format` leaves what Apache Kafka's tool leaves. Nodes start on either in test_mixed_quorum.py."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from moldau.cli.common.errors import Exit
from moldau.cli.main import run
from moldau.core.base.files import OsFiles
from moldau.core.base.properties import parse_properties
from moldau.core.metadata.formatter import METADATA_DIRECTORY, read_bootstrap
from moldau.core.quorum.entries import ControlType, read_entries
from moldau.core.quorum.voters import from_record
from tests.support import requirements
from tests.support.brokers.cluster import CLUSTER_ID
from tests.support.brokers.kafka_properties import CONTROLLER, properties
from tests.support.peer import run_tool

pytestmark = pytest.mark.external

CONTROLLERS = "1@localhost:9093:JEXY6aqzQY-32P5TStzaFg,2@b:9093:MvDxzVmcRsaTz33bUuRU6A,3@c:9093:07R5amHmR32VDA6jHkGbTA"
FEATURES = ("share.version=0", "streams.version=0", "transaction.version=1")


def arguments(directory: Path) -> list[str]:
    settings = directory.with_suffix(".properties")
    settings.write_text(properties({**CONTROLLER, "log.dirs": str(directory)}))
    features = [word for each in FEATURES for word in ("--feature", each)]
    return ["format", "-t", CLUSTER_ID, "-c", str(settings), "--initial-controllers", CONTROLLERS, *features]


def left_in(directory: Path) -> dict[str, Any]:
    (start,) = (directory / METADATA_DIRECTORY).glob("*.checkpoint")
    control = dict(each for entry in read_entries(start.read_bytes()) for each in entry.control)
    return {
        "owner": parse_properties((directory / "meta.properties").read_text()),
        "kraft.version": control[ControlType.KRAFT_VERSION].kraft_version,
        "voters": sorted(from_record(control[ControlType.KRAFT_VOTERS]).voters),
        "features": {each.name: each.feature_level for each in read_bootstrap(OsFiles(), str(directory))},
    }


def test_initial_controllers_are_formatted_as_by_the_kafka_tool(tmp_path: Path) -> None:
    requirements.need_peer()
    run_tool("kafka.tools.StorageTool", *arguments(tmp_path / "theirs"))
    assert run(["storage", *arguments(tmp_path / "ours")]) == Exit.OK
    assert left_in(tmp_path / "ours") == left_in(tmp_path / "theirs")
