"""The audit events about the balancer's moves."""

from __future__ import annotations

from moldau.core.metadata.image.metadata_image import LastMove, MoveState
from moldau.core.placement.model import Goal
from moldau.core.server.audit.move_events import move_event
from moldau.security.audit.selection import tenants_of

MOVE = LastMove(
    Goal.DISK,
    reason="full",
    started_ms=0,
    before=(1,),
    after=(2,),
    size=0,
    traffic=0,
    is_pinned=False,
    state=MoveState.RUNNING,
)


def test_a_move_of_a_tenants_topic_names_the_tenant() -> None:
    events = [move_event("done", (topic, 0), MOVE, {"red"}) for topic in ("red.orders", "blue.orders", "red")]
    assert [tenants_of(event) for event in events] == [["red"], [], []]
    assert (events[0]["result"], events[0]["goal"], events[0]["reason"]) == ("done", "disk", "full")
