"""Selects the part of the pipeline graph that the map shows."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, replace

from moldau.client.grouping import grouped
from moldau.client.pipeline.model import NodeKind, PipelineEdge, PipelineGraph, PipelineNode
from moldau.console.pipeline_map.layers import breadth_first, neighbours_of
from moldau.console.pipeline_map.layout import EdgeKey, components

EDGES_PER_NODE = 10  # the map draws at most nodes_max * EDGES_PER_NODE edges


@dataclass(frozen=True, slots=True)
class MapFilter:
    """The user's filter for the pipeline map.

    `text` selects nodes by a part of their name, and `focus` selects one by its id. Both also keep all nodes upstream
    and downstream. `problems` keeps the nodes with a problem and their neighbours. `internal` shows internal topics.
    If a column is traced, `traced` has the ids of the only nodes to keep.
    """

    text: str = ""
    focus: str = ""
    problems: bool = False
    internal: bool = False
    traced: frozenset[str] = frozenset()

    def matches(self, node: PipelineNode) -> bool:
        return self.text.casefold() in node.name.casefold()


@dataclass(frozen=True, slots=True)
class MapSelection:
    """The nodes and edges that the map draws.

    `loose_topics` have no edges, and are listed separately. `omitted` counts the nodes beyond the limit.
    """

    nodes: list[PipelineNode]
    edges: list[PipelineEdge]
    loose_topics: list[PipelineNode]
    omitted: int


def with_internal_topics(graph: PipelineGraph, rates: Mapping[str, float]) -> PipelineGraph:
    """Return the graph with a node added for each topic that it lacks. `rates` must have all the cluster's topics."""
    known = {node.name for node in graph.nodes if node.kind is NodeKind.TOPIC}
    added = {name: PipelineNode(NodeKind.TOPIC, name, rate=rates[name]) for name in sorted(rates.keys() - known)}
    owned = ((node.id, name) for node in graph.nodes for name in node.internal_topics if name in added)
    edges = [PipelineEdge(owner, added[name].id, rates[name]) for owner, name in owned]
    return replace(graph, nodes=(*graph.nodes, *added.values()), edges=(*graph.edges, *edges))


def select(
    graph: PipelineGraph, wanted: MapFilter, *, troubled: Collection[str], internal: Collection[str], nodes_max: int
) -> MapSelection:
    """Apply the user's filter and the node limit to the pipeline graph.

    `troubled` has the ids of the nodes with a problem, and `internal` the ids of internal topics.
    """
    hidden = set(internal) - {wanted.focus, *troubled}
    nodes = {node.id: node for node in graph.nodes if wanted.internal or node.id not in hidden}
    edges = _between(nodes, [(edge.source, edge.target) for edge in graph.edges])
    connected = {end for edge in edges for end in edge}
    kept = set(wanted.traced.intersection(nodes) if wanted.traced else nodes)
    if wanted.focus:
        kept &= _lineage([wanted.focus], edges)
    if wanted.text:
        kept &= _lineage([key for key in kept if wanted.matches(nodes[key])], edges)
    if wanted.problems:
        wrong = kept.intersection(troubled)
        kept &= wrong.union(*(edge for edge in edges if not wrong.isdisjoint(edge)))
    loose = {key for key in kept - connected if nodes[key].kind is NodeKind.TOPIC and key != wanted.focus}
    kept -= loose
    ordered = sorted((key for key in nodes if key in kept), key=lambda key: key != wanted.focus)
    drawn = _within_limit(ordered, _between(kept, edges), nodes_max)
    return MapSelection(
        nodes=[node for key, node in nodes.items() if key in drawn],
        edges=[edge for edge in graph.edges if edge.source in drawn and edge.target in drawn],
        loose_topics=[node for key, node in nodes.items() if key in loose],
        omitted=len(kept) - len(drawn),
    )


def _between(nodes: Collection[str], edges: Iterable[EdgeKey]) -> list[EdgeKey]:
    return [(source, target) for source, target in edges if source in nodes and target in nodes]


def _lineage(starts: Collection[str], edges: Collection[EdgeKey]) -> set[str]:
    """Return the nodes in `starts`, and all nodes upstream and downstream of them."""
    predecessors = grouped((target, source) for source, target in edges)
    return {*breadth_first(starts, grouped(edges)), *breadth_first(starts, predecessors)}


def _within_limit(nodes: list[str], edges: list[EdgeKey], nodes_max: int) -> set[str]:
    """Return as many nodes as the map's limits allow.

    Connected groups of nodes are added one after another, so at most one group is incomplete.
    """
    neighbours = neighbours_of(edges)
    taken: set[str] = set()
    edge_count = 0
    for node in (node for part in components(nodes, edges) for node in part):
        edge_count += sum(neighbour in taken for neighbour in neighbours[node])
        if len(taken) >= nodes_max or edge_count > nodes_max * EDGES_PER_NODE:
            break
        taken.add(node)
    return taken
