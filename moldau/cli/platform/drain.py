"""Decides, from successive samples of the pipeline, whether records are still under way after the sources stopped."""

from __future__ import annotations

from collections.abc import Collection

from moldau.client.pipeline.model import NodeKind, NodeState, PipelineGraph, PipelineNode

_CONSUMING = (NodeState.RUNNING, NodeState.STARTING, NodeState.REBALANCING)


def pending_nodes(before: PipelineGraph, now: PipelineGraph, own: Collection[str]) -> list[PipelineNode]:
    """The nodes among `own` ids that are worth waiting for.

    A failed or paused node will not catch up, and neither will one whose input another producer keeps writing.
    """
    sizes = {node.id: node.records for node in before.nodes if node.kind is NodeKind.TOPIC}
    written = {edge.target for edge in now.edges if edge.source in own}
    fed = {
        node.id
        for node in now.nodes
        if node.id in sizes and node.id not in written and (node.records or 0) > (sizes[node.id] or 0)
    }
    while more := {edge.target for edge in now.edges if edge.source in fed} - fed:
        fed |= more
    return [node for node in now.nodes if node.id in own and node.id not in fed and _is_behind(node)]


def _is_behind(node: PipelineNode) -> bool:
    """A process that is too busy to respond has an unknown lag."""
    return node.state is NodeState.UNREACHABLE or (node.state in _CONSUMING and bool(node.lag))
