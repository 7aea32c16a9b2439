"""Relates the places of a traced column to the nodes of the pipeline map."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from functools import cached_property

from moldau.client.pipeline.model import NodeKind, PipelineGraph, node_id
from moldau.serialization.masks.lineage.columns import ColumnPlace, PlaceKind, Protection, weakest

_NODE_KINDS = {
    PlaceKind.TOPIC: NodeKind.TOPIC,
    PlaceKind.VIEW: NodeKind.TOPIC,
    PlaceKind.PROGRAM: NodeKind.PROGRAM,
    PlaceKind.SINK: NodeKind.SINK,
}


@dataclass(frozen=True)
class ColumnTrace:
    """The column that the user asks about, and its places. If there is no result, `problem` says why."""

    topic: str
    column: str
    places: Sequence[ColumnPlace] = ()
    notes: Sequence[str] = ()
    problem: str = ""

    @cached_property
    def protections(self) -> dict[str, Protection]:
        """The weakest protection of the column in each node that has it, by the node's id."""
        found: dict[str, Protection] = {}
        for place in self.places:
            nodes = [node_id(_NODE_KINDS[place.kind], place.name)] if place.kind in _NODE_KINDS else []
            if place.kind is PlaceKind.PROGRAM:
                nodes += [node_id(NodeKind.TOPIC, topic) for topic in place.topics]
            for node in nodes:
                found[node] = weakest([place.protection, found.get(node, place.protection)])
        return found

    def nodes_in(self, graph: PipelineGraph) -> frozenset[str]:
        """Return the ids of the nodes that have the column, and of the nodes that lie between two of those."""
        holders = self.protections.keys()
        readers = {edge.target for edge in graph.edges if edge.source in holders}
        writers = {edge.source for edge in graph.edges if edge.target in holders}
        topics = {node.id for node in graph.nodes if node.kind is NodeKind.TOPIC}
        return frozenset(holders | (readers & writers) - topics)
