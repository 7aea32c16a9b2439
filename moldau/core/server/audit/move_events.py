"""Builds the audit events for the balancer's partition moves."""

from __future__ import annotations

from collections.abc import Container
from typing import Any

from moldau.core.metadata.image.metadata_image import LastMove
from moldau.core.services.balancer.moves import MoveEvent, Place
from moldau.core.services.balancer.report import goal_name
from moldau.security.tenants.tenant import NAME_SEPARATOR


def move_event(event: MoveEvent, place: Place, move: LastMove, tenants: Container[str]) -> dict[str, Any]:
    """Return the audit fields of a partition move, including the tenant that owns the topic."""
    topic, partition = place
    data: dict[str, Any] = {
        "result": event,
        "topic": topic,
        "partition": partition,
        "before": move.before,
        "after": move.after,
        "goal": goal_name(move.goal),
        "reason": move.reason,
    }
    prefix, separator, _ = topic.partition(NAME_SEPARATOR)
    if separator and prefix in tenants:
        data["tenants"] = [prefix]
    return data
