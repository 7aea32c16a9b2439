"""Describes the balancer for operators: the brokers' load, and the running, planned and past moves."""

from __future__ import annotations

import heapq
import math
from collections import Counter
from itertools import islice
from typing import Literal

from moldau.core.base.errors import some_of
from moldau.core.base.quantities import count_text, size_text
from moldau.core.metadata.image.metadata_image import (
    NO_LEADER,
    OPERATOR,
    BrokerImage,
    LastMove,
    MoveState,
    PartitionImage,
)
from moldau.core.placement.config import ENABLE
from moldau.core.placement.model import BrokerState, Goal, PartitionMove
from moldau.core.placement.status import BalancerState, BalancerStatus, BrokerLoad, MoveStatus
from moldau.core.services.balancer.balancer import Balancer, Findings
from moldau.core.services.balancer.moves import Place, bytes_left

LISTED_MAX = 200
_MOVE_STATES: dict[MoveState, Literal["running", "done", "cancelled"]] = {
    MoveState.RUNNING: "running",
    MoveState.DONE: "done",
    MoveState.CANCELLED: "cancelled",
}
_BROKER_STATES: dict[BrokerState, Literal["active", "cordoned", "down", "gone"]] = {
    BrokerState.ACTIVE: "active",
    BrokerState.CORDONED: "cordoned",
    BrokerState.DOWN: "down",
    BrokerState.GONE: "gone",
}


def balancer_status(balancer: Balancer) -> BalancerStatus:
    """Build the balancer's status report. This scans every partition once."""
    image = balancer.controller.latest
    findings = balancer.findings or Findings()
    sizes = balancer.moves.sizes()
    replicas: Counter[int] = Counter()
    leaders: Counter[int] = Counter()
    incoming = Counter(findings.result.omitted_bytes)
    outgoing = Counter[int]()
    balancer_moves: list[MoveStatus] = []
    operator_moves: list[MoveStatus] = []
    past = []
    displaced = 0
    for topic in image.topics_by_id.values():
        replicas.update([id for state in topic.partitions for id in state.replicas])
        leaders.update([state.leader for state in topic.partitions])
        for index, state in enumerate(topic.partitions):
            move = state.last_move
            displaced += _can_elect_preferred(state)
            if move is not None and move.state is MoveState.RUNNING:
                reported = sizes.get((topic.id, index), {})
                left = bytes_left(state, reported)
                size = max((size for id, size in reported.items() if id in state.isr), default=move.size)
                status = _started((topic.name, index), move, size, sum(left.values()))
                (balancer_moves if state.is_balancing else operator_moves).append(status)
                if state.is_balancing:
                    incoming.update(left)
                    outgoing[state.leader] += sum(left.values())
            elif move is not None:
                past.append((move.started_ms, (topic.name, index), move))
    for planned in balancer.moves.planned:
        incoming.update(dict.fromkeys(planned.adding, planned.size))
        source = image.partition(planned.topic, planned.partition)
        outgoing[source.leader if source else -1] += planned.copied_bytes
    count = len(balancer.moves.planned) + findings.result.omitted
    total = incoming.total()
    return BalancerStatus(
        balancer.config.enabled,
        *_state(balancer, count, total, displaced),
        [_broker(balancer, image.brokers[id], replicas[id], leaders[id]) for id in sorted(image.brokers)],
        balancer_moves + operator_moves[:LISTED_MAX],
        [_planned(move) for move in islice(balancer.moves.planned, LISTED_MAX)],
        count,
        total,
        math.ceil(max([0, *incoming.values(), *outgoing.values()]) / balancer.config.throttle_bytes_per_second),
        [_started(place, move, move.size, 0) for _, place, move in heapq.nlargest(LISTED_MAX, past)],
        list(findings.problems),
        list(findings.notes),
        sorted(set(map(int, balancer.config.maintenance_nodes))),
    )


def current_state(balancer: Balancer) -> BalancerState:
    if not balancer.config.enabled:
        return "off"
    if balancer.findings is not None and balancer.findings.pause:
        return "paused"
    if balancer.moves.running or balancer.moves.planned:
        return "moving"
    return "planning" if balancer.findings is None else "idle"


def _can_elect_preferred(state: PartitionImage) -> bool:
    preferred = state.replicas[0]
    return (
        state.leader not in (preferred, NO_LEADER) and preferred in state.isr and not (state.adding or state.removing)
    )


def _state(balancer: Balancer, planned: int, total: int, displaced: int) -> tuple[BalancerState, str]:
    """Return the balancer's state and a short explanation for operators.

    `total` is the number of bytes left to copy. `displaced` counts the partitions whose preferred replica could lead
    them, but does not.
    """
    findings = balancer.findings
    running = len(balancer.moves.running)
    if findings is None:
        unreported = some_of([str(id) for id in balancer.unreported()])
        summary = f"waiting for the load of broker {unreported}" if unreported else "the plan is not ready yet"
    elif findings.pause:
        summary = findings.pause
    elif not balancer.config.enabled and planned:
        summary = (
            f"it would move {count_text(planned, 'partition')} and copy {size_text(total)}. "
            f"`moldau cluster alter --default --set {ENABLE}=true` turns the balancer on"
        )
    elif running or planned:
        summary = f"{count_text(running, 'move')} running and {planned} planned, with {size_text(total)} left to copy"
    elif displaced:
        summary = (
            f"{count_text(displaced, 'partition')} {'is not led by its' if displaced == 1 else 'are not led by their'} "
            "preferred replica. `moldau cluster elect` restores the preferred leaders"
        )
    else:
        summary = "nothing more can be moved" if findings.problems or findings.notes else "nothing needs to move"
    return current_state(balancer), summary


def _broker(balancer: Balancer, broker: BrokerImage, replicas: int, leaders: int) -> BrokerLoad:
    """Describe one broker's state and load for the status report."""
    state = _BROKER_STATES[balancer.states.get(broker.id, BrokerState.DOWN)]
    in_maintenance = broker.id in map(int, balancer.config.maintenance_nodes)
    known = (broker.id, broker.rack, state, in_maintenance, replicas, leaders)
    report = balancer.controller.membership.loads.of(broker)
    if report is None:
        return BrokerLoad(*known, heal_in_ms=balancer.heal_in_ms(broker))
    disk = (report.disk_bytes or None, report.used_bytes if report.disk_bytes else None)
    return BrokerLoad(*known, report.replica_bytes, report.traffic, *disk, balancer.heal_in_ms(broker))


def goal_name(goal: int) -> str:
    """Return the name of a move's goal, or its number if the goal comes from a later release."""
    names = {OPERATOR: "operator"} | {known.value: known.name.lower() for known in Goal}
    return names.get(goal, str(goal))


def _started(place: Place, move: LastMove, replica_size: int, left: int) -> MoveStatus:
    """Describe a running, finished or cancelled move for the status report."""
    size = max(left, replica_size * len(set(move.after) - set(move.before)))
    state = _MOVE_STATES[move.state]
    return MoveStatus(
        *place, move.before, move.after, state, goal_name(move.goal), move.reason, size, left, move.started_ms
    )


def _planned(move: PartitionMove) -> MoveStatus:
    """Describe a planned move for the status report."""
    size = move.copied_bytes
    goal = goal_name(move.goal)
    return MoveStatus(
        move.topic,
        move.partition,
        move.before,
        move.after,
        state="planned",
        goal=goal,
        reason=move.reason,
        bytes=size,
        bytes_left=size,
    )
