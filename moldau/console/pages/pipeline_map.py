"""The pipeline map page, which draws connectors, topics, programs, projections and groups as a live graph.

This module collects the data. `moldau.console.pipeline_map` filters and lays out the graph.
"""

from __future__ import annotations

from starlette.responses import Response

from moldau.client.pipeline.model import NodeKind, PipelineNode, node_id
from moldau.console.events.subscription_summaries import parked_by_group, stores_with_subscriptions
from moldau.console.monitoring.cluster_monitor import latest_snapshot
from moldau.console.monitoring.column_traces import column_trace
from moldau.console.monitoring.findings import Severity
from moldau.console.monitoring.pipeline import pipeline_view
from moldau.console.page import ConsolePage, PageContext
from moldau.console.pages.overview import all_findings
from moldau.console.pipeline_map.labels import compact
from moldau.console.pipeline_map.selection import MapFilter, with_internal_topics
from moldau.console.pipeline_map.view import NodeCard, PipelineMap
from moldau.serialization.masks.lineage.columns import CLIENTS_WARNING

PAGE = ConsolePage("/map", "Pipeline map")
ERRORS_SHOWN = 20
LOOSE_TOPICS_SHOWN = 60


@PAGE.get("/map")
def show(context: PageContext) -> Response:
    """Show the pipeline map, or its table view, filtered by the query."""
    query = context.query
    graph, sample = context.showing(pipeline_view(context))
    trace = None
    if traced_topic := query.get("topic", "").strip():
        connectors = sample.connect.connectors if sample.connect else ()
        trace = column_trace(context, traced_topic, query.get("column", "").strip(), connectors)
    wanted = MapFilter(
        text=query.get("q", "").strip(),
        focus=query.get("focus", ""),
        problems=query.get("problems") == "1",
        internal=query.get("internal") == "1",
        traced=trace.nodes_in(graph) if trace else frozenset(),
    )
    snapshot = latest_snapshot(context.login).value
    topics = snapshot.state.topics
    if wanted.internal:
        graph = with_internal_topics(graph, {topic.name: 0.0 for topic in topics} | dict(snapshot.rates))
    findings = [finding for finding in all_findings(context) if finding.severity > Severity.NOTE]
    lagging = {finding.query["group"] for finding in findings if "group" in finding.query}
    options = context.options
    stores = stores_with_subscriptions(topics)
    parked = {} if context.refresh_problem else parked_by_group(context.login, stores)

    def card_of(node: PipelineNode) -> NodeCard:
        is_lagging = node.group in lagging and node.lag != 0  # check the current lag, as findings may be outdated
        return NodeCard(
            node,
            context.url,
            is_lagging,
            has_worker=bool(options.connect),
            event_topics=stores,
            parked=parked.get(node.group or "", 0),
        )

    internal = {node_id(NodeKind.TOPIC, name) for name in snapshot.internal}
    shown = PipelineMap(graph, wanted, card_of, internal=internal, nodes_max=options.map_nodes_max)
    return context.page(
        "map.html",
        gaps=graph.problems,
        # Findings about connectors are left out, because the map shows them on the connectors' nodes.
        findings=[item for item in findings if "connector" not in item.query],
        Severity=Severity,
        wanted=wanted,
        as_table=query.get("view") == "table",
        map=shown,
        trace=trace,
        places_shown=options.map_nodes_max,
        clients_warning=CLIENTS_WARNING,
        errors_shown=ERRORS_SHOWN,
        loose_topics_shown=LOOSE_TOPICS_SHOWN,
        compact=compact,
    )
