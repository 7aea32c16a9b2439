"""The pages for stream programs and projections: topology, lag, errors, dropped records and tables.

Programs are found by their consumer groups. To show their topologies, errors and tables, the console needs the HTTP
address of each instance (`--program`). A user needs READ on a table's changelog topic to see the table, even if the
program itself requires no login.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple

from starlette.responses import Response

from moldau.client.consumer.record_counts import RecordCount
from moldau.client.errors import NotFound
from moldau.client.model import GroupDescription
from moldau.client.pipeline.discovery import topics_of
from moldau.client.pipeline.model import NodeKind, PipelineError, PipelineNode
from moldau.client.pipeline.reports import EXPECTED_DROPS, ProgramReport, TopologyStep, combined_steps
from moldau.console.errors import PageError
from moldau.console.monitoring.pipeline import PipelineView, pipeline_view
from moldau.console.monitoring.program_tables import read_table
from moldau.console.page import ConsolePage, PageContext
from moldau.console.rendering.tables import paginate

PAGE = ConsolePage("/programs", "Programs")
COLUMNS = ("name", "kind", "state", "rate", "lag", "errors")
PARTITION_COLUMNS = ("topic", "partition", "committed", "end", "lag", "member")


class StepChain(NamedTuple):
    """A linear run of steps in a program's topology. The last step may branch into further chains."""

    steps: list[TopologyStep]
    branches: list[StepChain]


class DropReason(NamedTuple):
    reason: str
    total: int
    is_expected: bool
    examples: list[PipelineError]


@PAGE.get("/programs")
def show_list(context: PageContext) -> Response:
    view = context.showing(pipeline_view(context))
    wanted = context.query.get("q", "").strip()
    rows = [
        {"node": node, "errors": node.error_count, **{column: getattr(node, column) for column in COLUMNS[:-1]}}
        for node in view.graph.nodes
        if node.kind in (NodeKind.PROGRAM, NodeKind.PROJECTION) and wanted.lower() in node.name.lower()
    ]
    page = paginate(rows, context.query, "name", COLUMNS)
    return context.page("programs.html", q=wanted, page=page)


@PAGE.get("/programs/show")
def show_program(context: PageContext) -> Response:
    """Show a stream program's topology, dropped records, instances and partitions.

    If the program's URL is not configured, only what its consumer group reveals is shown.
    """
    view = context.showing(pipeline_view(context))
    node = _find(context, view, NodeKind.PROGRAM)
    parts = [part for part in view.sample.programs if part.name == node.name]
    reports = [part.report for part in parts if part.report is not None]
    plan = next((report for report in reports if report.steps), None)
    group = view.sample.groups.get(node.group or "")
    group_topics = topics_of(group) if group else []
    topics = plan.inputs if plan else group_topics
    steps = combined_steps(reports)
    return context.page(
        "program.html",
        node=node,
        parts=parts,
        plan=plan,
        group=group,
        chains=chains(steps),
        total_seconds=sum(step.seconds for step in steps),
        origin=lambda at: origin(plan.steps if plan else [], at),
        processes=len(parts) + sum(report.processes - 1 for report in reports),
        inputs=[topic for topic in topics if topic not in node.internal_topics],
        visible={topic.name for topic in view.sample.cluster.topics},
        read=sum((Counter(report.records_in) for report in reports), Counter[str]()),
        written=sum((Counter(report.records_out) for report in reports), Counter[str]()),
        drops=_drops(reports),
        page=paginate(list(_partitions(view, topics, group, plan)), context.query, "-lag", PARTITION_COLUMNS),
    )


@PAGE.get("/programs/table")
def show_table(context: PageContext) -> Response:
    """Query a stream program for the rows of one of its tables, and show them."""
    view = pipeline_view(context).value
    node = _find(context, view, NodeKind.PROGRAM)
    name = context.query.get("table", "")
    parts = [part for part in view.sample.programs if part.name == node.name and part.report and part.report.steps]
    part = min(parts, key=lambda status: bool(status.problem), default=None)  # prefer an instance that responds
    plan = None if part is None else part.report
    table = next((candidate for candidate in plan.tables if candidate.name == name), None) if plan else None
    if part is None or plan is None or table is None:
        option = context.service_option("program")
        raise NotFound(f"Program {node.name} has no table {name}, or the console was started without {option}.")
    if not any(topic.name == table.changelog and "READ" in topic.may for topic in view.sample.cluster.topics):
        raise PageError(
            f"Reading table {name} needs READ on topic {table.changelog}, which the program creates at startup.", 403
        )
    rows = read_table(context, part.url, plan, table)
    return context.page("program_table.html", node=node, plan=plan, table=table, found=rows)


@PAGE.get("/projections/show")
def show_projection(context: PageContext) -> Response:
    view = context.showing(pipeline_view(context))
    node = _find(context, view, NodeKind.PROJECTION)
    parts = [part for part in view.sample.projections if part.name == node.name]
    reports = [part.report for part in parts if part.report is not None and part.report.topic]
    report = max(reports, key=lambda status: sum(status.position), default=None)
    extents = view.sample.extents
    position = report.offsets({topic.name: topic for topic in view.sample.cluster.topics}) if report else {}
    rows = [
        {"topic": key[0], "partition": key[1], "committed": offset, "end": extents.ends.get(key)}
        | _lag(extents.unread(key, offset))
        for key, offset in position.items()
    ]
    page = paginate(rows, context.query, "topic", ("topic", "partition", "committed", "end", "lag"))
    return context.page("projection.html", node=node, parts=parts, report=report, page=page)


def _find(context: PageContext, view: PipelineView, kind: NodeKind) -> PipelineNode:
    """Return the pipeline node that the query string names, or raise NotFound.

    The query may give the node's own name or the name of its consumer group.
    """
    name = context.query.get(kind, "")
    by_group = (node for node in view.graph.nodes if node.kind is kind and node.group == name)
    node = view.graph.node(kind, name) or next(by_group, None)
    if node is None:
        raise NotFound(f"{kind.capitalize()} {name} does not exist, or you may not see it.")
    return node


def chains(steps: Sequence[TopologyStep], parent: int | None = None) -> list[StepChain]:
    """Arrange the topology steps after `parent` as a tree of linear chains. `steps` lists parents first."""

    def following(index: int | None) -> list[int]:
        return [at for at in range(0 if index is None else index + 1, len(steps)) if steps[at].parent == index]

    branches = []
    for first in following(parent):
        chain = [first]
        while len(after := following(chain[-1])) == 1:
            chain += after
        branches.append(StepChain([steps[at] for at in chain], chains(steps, chain[-1])))
    # Sources come before the operators that join them.
    return sorted(branches, key=lambda branch: len(branch.steps[0].inputs) > 1)


def origin(steps: Sequence[TopologyStep], at: int) -> str:
    """Return the name of the nearest topic, table or operator that the records of step `at` come from."""
    step = steps[at]
    while step.kind not in ("source", "aggregate", "operator") and step.parent is not None:
        step = steps[step.parent]
    return step.table or step.name or step.topic or step.text.removeprefix("read ")


def _drops(reports: Sequence[ProgramReport]) -> list[DropReason]:
    """Sum up a program's dropped records by reason, with examples. Unexpected reasons come first."""
    totals = sum((Counter(report.dropped) for report in reports), Counter[str]())
    errors = sorted((error for report in reports for error in report.errors), key=lambda error: -(error.time_ms or 0))
    drops = [
        DropReason(reason, total, reason in EXPECTED_DROPS, [error for error in errors if error.reason == reason])
        for reason, total in totals.most_common()
    ]
    return sorted(drops, key=lambda drop: drop.is_expected)


def _lag(unread: RecordCount | None) -> dict[str, Any]:
    return {"lag": unread and unread.records, "is_exact": unread is None or unread.is_exact}


def _partitions(
    view: PipelineView, topics: Sequence[str], group: GroupDescription | None, plan: ProgramReport | None
) -> Iterator[dict[str, Any]]:
    """Yield a table row with the offsets, lag and owner of each input partition of a program."""
    inputs = (key for topic in view.sample.cluster.topics if topic.name in topics for key in topic.keys)
    committed, owners = (group.committed, group.owners_of(inputs)) if group else ({}, {})
    extents = view.sample.extents
    lookups = plan.lookups if plan else ()
    for topic in view.sample.cluster.topics:
        for key in topic.keys if topic.name in topics else ():
            yield {
                "topic": topic.name,
                "partition": key[1],
                "committed": committed.get(key),
                "end": extents.ends.get(key),
                **_lag(None if topic.name in lookups else extents.unread(key, committed.get(key, 0))),
                "member": owners[key].label if key in owners else None,
            }
