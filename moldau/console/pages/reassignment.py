"""The reassignment page: reassignments in progress, and planning, starting and cancelling them."""

from __future__ import annotations

from starlette.responses import Response

from moldau.client.reassignment.planning import PlacementImpossible, read_layout
from moldau.client.reassignment.reassignments import (
    decode_plan,
    encode_plan,
    list_reassignments,
    reassign,
)
from moldau.console.errors import PageError, input_errors
from moldau.console.monitoring.cluster_monitor import latest_snapshot
from moldau.console.page import ConsolePage, PageContext
from moldau.core.base.quantities import count_text
from moldau.core.placement.model import Plan
from moldau.security.acl import AclOperation

PAGE = ConsolePage("/brokers")
FACTOR_MAX = 100
SHOWN = 500


@PAGE.get("/brokers/moves")
def show(context: PageContext) -> Response:
    """Show the running reassignments, and a proposed plan if the query asks for one. Nothing is changed."""
    snapshot, _, _ = latest_snapshot(context.login)
    moving = context.showing(context.login.cached("moves", list_reassignments))
    plan = Plan()
    wrong = ""
    if context.query.get("plan"):
        try:
            plan = _planned(context)
        except (PlacementImpossible, PageError) as error:
            wrong = str(error)
    moves = plan.moves
    return context.page(
        "moves.html",
        moving=moving,
        brokers=snapshot.state.brokers,
        asked=context.query,
        without=context.lists.get("without", ()),
        moves=moves[:SHOWN],
        count=len(moves),
        plan=encode_plan({(move.topic, move.partition): move.after for move in moves}) if moves else "",
        copied=plan.copied_bytes,
        warnings=plan.warnings,
        wrong=wrong,
        may_alter=context.may_change_cluster(snapshot.state.operations, AclOperation.ALTER),
    )


def _planned(context: PageContext) -> Plan:
    """Plan a reassignment from the query's parameters. Raise PageError or PlacementImpossible if that fails."""
    wanted = context.query.get("topic", "").strip()
    text = context.query.get("factor", "").strip()
    if text and not (text.isascii() and text.isdigit() and 0 < int(text[:9]) <= FACTOR_MAX):
        raise PageError(f"{text[:40]!r} is not a valid replication factor.")
    layout = read_layout(context.login.connection)
    if wanted and all(topic.name != wanted for topic in layout.state.topics):
        raise PageError(f"Topic {wanted} does not exist, or you may not see it.", 404)
    without = [id for id in layout.state.alive if str(id) in context.lists.get("without", ())]
    return layout.plan(topics=[wanted] * bool(wanted), without=without, factor=int(text) if text else None)


@PAGE.post("/brokers/moves")
def begin(context: PageContext) -> Response:
    """Start the reassignment plan that the page showed."""
    with input_errors("The plan cannot be read: "):
        targets = decode_plan(context.form.get("plan", ""))
    reassign(context.login.connection, targets)
    text = f"The reassignment of {count_text(len(targets), 'partition')} has started."
    return context.done(text, context.url("brokers", "moves"))


@PAGE.post("/brokers/moves/cancel")
def cancel(context: PageContext) -> Response:
    moving = list_reassignments(context.login.connection)
    if moving:
        reassign(context.login.connection, {(move.topic, move.partition): None for move in moving})
    text = f"{count_text(len(moving), 'reassignment')} cancelled."
    return context.done(text, context.url("brokers", "moves"))
