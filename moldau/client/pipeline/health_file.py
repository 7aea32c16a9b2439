"""The file `health.json` in the status directory, through which `moldau up` tells its console what it has observed.

The console watches a cluster only while somebody is logged in, so it cannot know by itself what happened before.
"""

from __future__ import annotations

import time
from dataclasses import replace

import msgspec

from moldau.client.pipeline.last_report import LastReportFile
from moldau.client.pipeline.model import PartProgress, PipelineGraph, PipelineNode

_NAME = "health"
_VALID_S = 60.0


class _Observation(msgspec.Struct):
    time_s: float
    nodes: list[PipelineNode]


def write_health(graph: PipelineGraph, directory: str) -> None:
    """Store the parts of a graph. A failure is only logged."""
    nodes = [replace(node, progress=PartProgress()) for node in graph.nodes if node.health]
    LastReportFile(_NAME, directory).write(_Observation(time.time(), nodes))


def read_health() -> dict[str, PipelineNode]:
    """Return the stored parts by id, or none if their observer has stopped or there is no status directory."""
    stored = LastReportFile(_NAME).read(_Observation)
    return {node.id: node for node in stored.nodes} if stored and time.time() - stored.time_s < _VALID_S else {}
