"""The reassignment page: reassignments in progress, and planning, starting and cancelling them."""

from __future__ import annotations

from starlette.responses import Response

from moldau.client.reassignment.planner import PartitionMove, PlacementImpossible, copied_bytes, plan
from moldau.client.reassignment.reassignments import (
    PartitionReassignment,
    constrained_topics,
    decode_plan,
    encode_plan,
    list_reassignments,
    partition_sizes,
    reassign,
    target_replicas,
)
from moldau.console.errors import PageError, input_errors
from moldau.console.monitoring.cluster_monitor import ClusterSnapshot, latest_snapshot
from moldau.console.page import ConsolePage, PageContext
from moldau.security.acl import AclOperation

PAGE = ConsolePage("/brokers")
FACTOR_MAX = 100
SHOWN = 500


@PAGE.get("/brokers/moves")
def show(context: PageContext) -> Response:
    """The reassignments in progress, and a plan if the query requests one. Nothing is changed."""
    found, _, _ = latest_snapshot(context.login)
    moving, age_s, problem = context.login.cached("moves", list_reassignments)
    moves: list[PartitionMove] = []
    wrong, copied = "", 0
    if context.query.get("plan"):
        try:
            moves, copied = _planned(context, found, moving)
        except (PlacementImpossible, PageError) as error:
            wrong = str(error)
    return context.page(
        "moves.html",
        age_s=age_s,
        problem=problem,
        moving=moving,
        brokers=found.state.brokers,
        asked=context.query,
        without=context.lists.get("without", ()),
        moves=moves[:SHOWN],
        count=len(moves),
        plan=encode_plan({(move.topic, move.partition): move.after for move in moves}) if moves else "",
        copied=copied,
        wrong=wrong,
        may_alter=context.may_change_cluster(found.state.operations, AclOperation.ALTER),
    )


def _planned(
    context: PageContext, found: ClusterSnapshot, moving: list[PartitionReassignment]
) -> tuple[list[PartitionMove], int]:
    """The moves, and how many bytes they copy. Raises PlacementImpossible, PageError."""
    wanted, text = context.query.get("topic", "").strip(), context.query.get("factor", "").strip()
    if text and not (text.isascii() and text.isdigit() and 0 < int(text[:9]) <= FACTOR_MAX):
        raise PageError(f"{text[:40]!r} is not a valid replication factor.")
    topics = [topic for topic in found.state.topics if not wanted or topic.name == wanted]
    if not topics:
        raise PageError(f"Topic {wanted} does not exist, or you may not see it.", 404)
    without = set(context.lists.get("without", ()))
    racks = {each.id: each.rack or "" for each in found.state.brokers if str(each.id) not in without}
    now = {(topic.name, part.id): part.replicas for topic in found.state.topics for part in topic.partitions}
    every = target_replicas(now, moving)
    partitions = {key: replicas for key, replicas in every.items() if not wanted or key[0] == wanted}
    besides = [replicas for key, replicas in every.items() if key not in partitions]
    connection = context.login.connection
    confined = constrained_topics(connection, [topic.name for topic in topics])
    moves = plan(partitions, racks, factor=int(text) if text else None, confined=confined, besides=besides)
    return moves, copied_bytes(moves, partition_sizes(connection)) if moves else 0


@PAGE.post("/brokers/moves")
def begin(context: PageContext) -> Response:
    """Start the plan that was shown."""
    with input_errors("The plan cannot be read: "):
        targets = decode_plan(context.form.get("plan", ""))
    reassign(context.login.connection, targets)
    return context.done(
        f"The reassignment of {len(targets)} partition{'' if len(targets) == 1 else 's'} has started.",
        context.url("brokers", "moves"),
    )


@PAGE.post("/brokers/moves/cancel")
def cancel(context: PageContext) -> Response:
    moving = list_reassignments(context.login.connection)
    if moving:
        reassign(context.login.connection, {(each.topic, each.partition): None for each in moving})
    text = f"{len(moving)} reassignment{'' if len(moving) == 1 else 's'} cancelled."
    return context.done(text, context.url("brokers", "moves"))
