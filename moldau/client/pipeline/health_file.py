"""Reads and writes `health.json`, through which `moldau up` passes the pipeline's health to its console.

The console watches a cluster only while somebody is logged in, so it has no history of its own.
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
    """Write the graph's nodes and their health to the health file in `directory`.

    Topics have no health and are left out. A failure to write is only logged.
    """
    nodes = [replace(node, progress=PartProgress()) for node in graph.nodes if node.health]
    LastReportFile(_NAME, directory).write(_Observation(time.time(), nodes))


def read_health() -> dict[str, PipelineNode]:
    """Return the nodes in the health file, by id. The result is empty if the file is missing or outdated."""
    stored = LastReportFile(_NAME).read(_Observation)
    return {node.id: node for node in stored.nodes} if stored and time.time() - stored.time_s < _VALID_S else {}
