"""What the map shows of a graph: filters, limits, problems, and where links lead."""

from __future__ import annotations

from dataclasses import replace
from itertools import pairwise
from typing import Any

import pytest

from moldau.client.pipeline.model import (
    NodeKind,
    NodeState,
    PipelineEdge,
    PipelineError,
    PipelineGraph,
    PipelineNode,
    RecordPosition,
)
from moldau.console.pipeline_map.selection import EDGES_PER_NODE, MapFilter, with_internal_topics
from moldau.console.pipeline_map.view import NodeCard, PipelineMap
from moldau.console.site import address

SKIPPED = PipelineError("not JSON", 2000, RecordPosition("orders", 0, 0))
FATAL = PipelineError("connection refused", 1000, fatal=True)


def url(*parts: str, **query: Any) -> str:
    return address("", parts, query)


def graph_of(*chains: str, **changes: dict[str, Any]) -> PipelineGraph:
    """Each chain is node ids with spaces between them; `changes` are fields of nodes, by name."""
    ids = dict.fromkeys(each for chain in chains for each in chain.split())
    nodes = [PipelineNode(NodeKind(kind), name, **changes.get(name, {})) for kind, name in (e.split(":") for e in ids)]
    return PipelineGraph(
        tuple(nodes), tuple(PipelineEdge(*pair) for chain in chains for pair in pairwise(chain.split()))
    )


SHOP = graph_of(
    "source:db topic:orders program:enrich topic:enriched sink:warehouse",
    "topic:orders group:billing",
    "topic:_schemas group:registry",
    "topic:Scratch",
    warehouse={"state": NodeState.FAILED, "error_count": 1, "errors": (FATAL,)},
)


def shown(graph: PipelineGraph = SHOP, nodes_max: int = 100, lagging: str = "", **wanted: Any) -> PipelineMap:
    def card_of(node: PipelineNode) -> NodeCard:
        return NodeCard(node, url, lagging=node.name == lagging)

    return PipelineMap(graph, MapFilter(**wanted), card_of, internal={"topic:_schemas"}, nodes_max=nodes_max)


def names(cards: list[NodeCard]) -> str:
    return " ".join(card.node.name for card in cards)


@pytest.mark.parametrize(
    ("wanted", "drawn", "listed"),
    [
        ({}, "db orders enrich enriched warehouse billing registry", "Scratch"),
        ({"internal": True, "text": "regi"}, "_schemas registry", ""),
        ({"text": "BILL"}, "db orders billing", ""),
        ({"text": "scr"}, "", "Scratch"),
        ({"focus": "program:enrich"}, "db orders enrich enriched warehouse", ""),
        ({"focus": "topic:Scratch"}, "Scratch", ""),
        ({"focus": "topic:gone"}, "", ""),
        ({"problems": True}, "enriched warehouse", ""),
        ({"problems": True, "lagging": "billing"}, "orders enriched warehouse billing", ""),
        ({"problems": True, "focus": "group:billing"}, "", ""),
    ],
)
def test_filters_select_the_nodes_of_the_map(wanted: dict[str, Any], drawn: str, listed: str) -> None:
    found = shown(**wanted)
    assert (names(found.cards), names(found.loose_topics), found.omitted) == (drawn, listed, 0)
    assert found.troubled[0].node.name == "warehouse"


def test_internal_topics_belong_to_their_program() -> None:
    graph = graph_of("topic:orders program:count", count={"internal_topics": ("count-changelog", "deleted")})
    found = shown(with_internal_topics(graph, {"orders": 1.0, "count-changelog": 2.0, "_schemas": 0.0}), internal=True)
    assert (names(found.outputs["program:count"]), names(found.loose_topics)) == ("count-changelog", "_schemas")


def test_the_limit_keeps_a_connected_part_around_the_focus() -> None:
    found = shown(nodes_max=3, focus="sink:warehouse")
    assert (names(found.cards), found.omitted, len(found.pictures)) == ("enrich enriched warehouse", 2, 1)


def test_the_limit_bounds_edges_too() -> None:
    dense = graph_of(*(f"topic:t{a} group:g{b}" for a in range(30) for b in range(30)))
    found = shown(dense, nodes_max=60)
    assert found.omitted > 0
    assert 0 < sum(map(len, found.inputs.values())) <= 60 * EDGES_PER_NODE


def test_figures_and_states_move_nothing() -> None:
    busy = PipelineGraph(
        tuple(replace(node, rate=1e6, lag=10**12, state=NodeState.PAUSED, error_count=7) for node in SHOP.nodes),
        tuple(replace(edge, rate=5.0) for edge in SHOP.edges),
    )
    before, after = (shown(graph, internal=True).pictures for graph in (SHOP, busy))
    assert [each.drawing for each in before] == [each.drawing for each in after]
    assert {wire.moving for each in before for wire in each.wires} == {False}
    assert {wire.moving for each in after for wire in each.wires} == {True}


@pytest.mark.parametrize(
    ("state", "errors", "status", "leads_to"),
    [
        (NodeState.RUNNING, (SKIPPED, SKIPPED), "2 errors", "/topics/orders/record?partition=0&offset=0"),
        (NodeState.FAILED, (replace(SKIPPED, fatal=True),), "failed", "/topics/orders/record?partition=0&offset=0"),
        (NodeState.FAILED, (FATAL, SKIPPED), "failed", "/connectors/show?connector=a%2Fb"),
        (NodeState.FAILED, (SKIPPED,), "failed", "/connectors/show?connector=a%2Fb"),
        (NodeState.PAUSED, (), "paused", "/connectors/show?connector=a%2Fb"),
    ],
)
def test_a_status_leads_to_its_cause(
    state: NodeState, errors: tuple[PipelineError, ...], status: str, leads_to: str
) -> None:
    card = NodeCard(PipelineNode(NodeKind.SINK, "a/b", state, error_count=len(errors), errors=errors), url)
    assert (card.status, card.status_address) == (status, leads_to)
