"""The pipeline map refreshes every two seconds. Its nodes move only when the graph itself changes.

On any cluster, the map finds topics and consumer groups. It recognizes sink connectors, stream programs (also those of
Kafka Streams), subscriptions and process managers by their groups. Source connectors, projections, the outputs of
programs and all errors need `--connect`, `--program` or `--projection`, which `moldau up` sets for you. A connector
keeps its topics across restarts, until `PUT /connectors/NAME/topics/reset`.

- The filter (key `/`) and a node's focus button show a node with everything upstream and downstream of it. Pointing at
  a node highlights the same nodes.
- To zoom, use the buttons, or Ctrl with the mouse wheel. To move, drag the map or use the arrow keys.
- **Table** shows the same data for a screen reader.
- The line above the map has the overview's most severe finding, and the nodes with a problem.
- Recent errors are listed below the map, followed by topics without a known reader or writer. An error message may
  quote a record, so it is shown only if you may read the topic and no masking rule applies to it.
- The map has at most `--max-map-nodes` nodes, and ten times as many edges. It says how many are left out.
"""

from __future__ import annotations

from starlette.responses import Response

from moldau.client.pipeline.model import NodeKind, node_id
from moldau.console.events.subscription_summaries import parked_by_group, stores_with_subscriptions
from moldau.console.monitoring.cluster_monitor import latest_snapshot
from moldau.console.monitoring.findings import Severity
from moldau.console.monitoring.pipeline import pipeline_graph
from moldau.console.page import ConsolePage, PageContext
from moldau.console.pages.overview import all_findings
from moldau.console.pipeline_map.labels import compact
from moldau.console.pipeline_map.selection import MapFilter, with_internal_topics
from moldau.console.pipeline_map.view import NodeCard, PipelineMap

PAGE = ConsolePage("/map", "Pipeline map")
ERRORS_SHOWN = 20
LOOSE_TOPICS_SHOWN = 60


@PAGE.get("/map")
def show(context: PageContext) -> Response:
    query = context.query
    wanted = MapFilter(
        query.get("q", "").strip(), query.get("focus", ""), query.get("problems") == "1", query.get("internal") == "1"
    )
    graph, age_s, problem = pipeline_graph(context)
    snapshot = latest_snapshot(context.login).value
    topics = snapshot.state.topics
    if wanted.internal:
        graph = with_internal_topics(graph, {each.name: 0.0 for each in topics} | dict(snapshot.rates))
    findings = [each for each in all_findings(context) if each.severity > Severity.NOTE]
    lagging = {each.query["group"] for each in findings if "group" in each.query}
    options = context.options
    stores = stores_with_subscriptions(topics)
    parked = {} if problem else parked_by_group(context.login, stores)
    shown = PipelineMap(
        graph,
        wanted,
        lambda node: NodeCard(
            node,
            context.url,
            node.group in lagging and node.lag != 0,  # the findings are older than the graph
            bool(options.connect),
            stores,
            parked.get(node.group or "", 0),
        ),
        internal={node_id(NodeKind.TOPIC, name) for name in snapshot.internal},
        nodes_max=options.map_nodes_max,
    )
    return context.page(
        "map.html",
        age_s=age_s,
        problem=problem,
        gaps=graph.problems,
        findings=[each for each in findings if "connector" not in each.query],  # a failed connector is a node
        Severity=Severity,
        wanted=wanted,
        as_table=query.get("view") == "table",
        map=shown,
        errors_shown=ERRORS_SHOWN,
        loose_topics_shown=LOOSE_TOPICS_SHOWN,
        compact=compact,
    )
