"""Tells queries which topics depend on a part that has failed.

A query sees only the cluster, which does not know the state of a connector. `moldau up` and `moldau monitor` know it,
and write it to a file in `$MOLDAU_FEEDS_DIR`. The file names topics by id, which is the same inside a tenant. It has
no error messages and a directory of its own, because the sandboxed processes of all users' queries may read it.
"""

from __future__ import annotations

import os
import time

import msgspec

from moldau.client.grouping import grouped
from moldau.client.pipeline.last_report import LastReportFile
from moldau.client.pipeline.model import Health, NodeKind, NodeState, PipelineGraph

FEEDS_DIR = "MOLDAU_FEEDS_DIR"
_NAME = "failed"
_VALID_S = 60.0


class FailedFeed(msgspec.Struct, frozen=True):
    """A part or topic that has failed, or that is blocked."""

    kind: NodeKind
    name: str
    is_blocked: bool


class _Content(msgspec.Struct):
    time_s: float
    feeds: dict[str, list[FailedFeed]]


def failed_feeds(graph: PipelineGraph) -> dict[str, list[FailedFeed]]:
    """Return, by topic id, the failed and blocked nodes from which records reach a topic over any number of steps."""
    targets = grouped((edge.source, edge.target) for edge in graph.edges)
    topic_ids = {node.id: node.topic_id for node in graph.nodes if node.topic_id}
    feeds: dict[str, list[FailedFeed]] = {}
    for node in graph.nodes:
        has_failed = node.state is NodeState.FAILED
        if not (has_failed or (node.health and node.health.state is Health.BLOCKED)):
            continue
        reached: set[str] = set()
        frontier = {node.id}
        while frontier := {target for source in frontier for target in targets.get(source, ())} - reached:
            reached |= frontier
        # A view's declaration names its program by the group, which can differ from the name of the node.
        name = node.group if node.kind is NodeKind.PROGRAM and node.group else node.name
        for topic in reached & topic_ids.keys():
            feeds.setdefault(topic_ids[topic], []).append(FailedFeed(node.kind, name, is_blocked=not has_failed))
    return feeds


def write_failed_feeds(graph: PipelineGraph, directory: str = "") -> None:
    """Write the file to `directory`, or else to `$MOLDAU_FEEDS_DIR` if that is set. A failure is only logged."""
    _file(directory).write(_Content(time.time(), failed_feeds(graph)))


def read_failed_feeds(topic_id: str, directory: str = "") -> list[FailedFeed]:
    """Return the failed feeds of a topic. There are none if the file is missing or outdated."""
    content = _file(directory).read(_Content)
    return content.feeds.get(topic_id, []) if content and time.time() - content.time_s < _VALID_S else []


def _file(directory: str) -> LastReportFile:
    return LastReportFile(_NAME, directory or os.environ.get(FEEDS_DIR, ""))
