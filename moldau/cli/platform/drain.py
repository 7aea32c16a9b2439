"""Decides which of its processes `moldau up` waits for at shutdown, because they still have records to process."""

from __future__ import annotations

from collections.abc import Collection

from moldau.client.pipeline.model import NodeKind, NodeState, PipelineGraph, PipelineNode

_CONSUMING = (NodeState.RUNNING, NodeState.STARTING, NodeState.REBALANCING)


def pending_nodes(before: PipelineGraph, now: PipelineGraph, own: Collection[str]) -> list[PipelineNode]:
    """Return the pipeline nodes that a shutdown should wait for. `before` and `now` are successive samples.

    Only the platform's nodes, whose ids are in `own`, are considered. A node is left out if it will not catch up: it
    has failed, it is paused, or an outside producer keeps writing its input.
    """
    sizes = {node.id: node.records for node in before.nodes if node.kind is NodeKind.TOPIC}
    written = {edge.target for edge in now.edges if edge.source in own}
    grown = {node.id for node in now.nodes if node.id in sizes and (node.records or 0) > (sizes[node.id] or 0)}
    fed_externally = grown.difference(written)
    # Services are stopped before the wait begins, so no records pass through them.
    services = {node.id for node in now.nodes if node.kind is NodeKind.SERVICE}
    edges = [edge for edge in now.edges if edge.source not in services]
    while more := {edge.target for edge in edges if edge.source in fed_externally} - fed_externally:
        fed_externally |= more
    return [node for node in now.nodes if node.id in own and node.id not in fed_externally and _is_behind(node)]


def _is_behind(node: PipelineNode) -> bool:
    """Return whether a node may still have input to process. This is assumed for an unreachable node."""
    return node.state is NodeState.UNREACHABLE or (node.state in _CONSUMING and bool(node.lag))
