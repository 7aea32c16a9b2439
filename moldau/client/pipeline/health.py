"""Derives the health of each connector, program and consumer from samples of its offsets and counters.

No rule looks at the text of an error, so a blocked node is detected whatever the cause. The module does no I/O, and
gets the time as an argument.
"""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from typing import NamedTuple

from moldau.client.pipeline.model import (
    DOWN_STATES,
    HEALTH_TIMEOUT_MS,
    NO_OFFSET,
    Health,
    NodeKind,
    NodeState,
    PartHealth,
    PipelineGraph,
    PipelineNode,
    WaitingInput,
)

_IDLE_STATES = {NodeState.EMPTY: "has no members", NodeState.PAUSED: "is paused", NodeState.STOPPED: "is stopped"}


class _Wait(NamedTuple):
    """Tracks an input with unread records, whose offset has not moved since `since_ms`.

    `goal` is the end offset that the input had at the time `goal_ms`. If the reader advances but needs a long time to
    reach `goal`, it is working through a backlog.
    """

    waiting: WaitingInput
    since_ms: int
    goal: int
    goal_ms: int


@dataclass(slots=True)
class _History:
    """What earlier samples showed about one node. `rejection` has the reason and time of its last rejection."""

    counters: dict[tuple[str, str], int]
    seen_ms: int = 0
    has_run: bool = False
    waits: dict[str, _Wait] = field(default_factory=dict)
    rejection: tuple[str, int] | None = None
    health: PartHealth | None = None


class HealthTracker:
    """Assesses the health of pipeline nodes from how long their inputs stall and when they reject records."""

    def __init__(self, timeout_ms: int = HEALTH_TIMEOUT_MS) -> None:
        self._timeout_ms = timeout_ms
        self._histories: dict[str, _History] = {}
        self._has_sample = False

    def assess(self, graph: PipelineGraph, now_ms: int) -> PipelineGraph:
        """Add a sample, and return it with the health of each node that is not a topic."""
        nodes = tuple(
            node if node.kind is NodeKind.TOPIC else replace(node, health=self._assess(node, now_ms))
            for node in graph.nodes
        )
        # Keep the history of a missing node until the timeout, because a group disappears from a few samples while its
        # coordinator moves.
        oldest_ms = now_ms - self._timeout_ms
        self._histories = {name: history for name, history in self._histories.items() if history.seen_ms >= oldest_ms}
        self._has_sample = True
        return replace(graph, nodes=nodes)

    def _assess(self, node: PipelineNode, now_ms: int) -> PartHealth:
        """Update a node's history with the current sample, and return the node's health."""
        counters = node.progress.rejections
        # In the very first sample, a node's count of rejected records may be days old, so it is only a baseline. A node
        # that appears later has just started, so all its rejected records count as new.
        history = self._histories.setdefault(node.id, _History({} if self._has_sample else dict(counters)))
        for counter, count in counters.items():
            if count > history.counters.get(counter, 0):
                history.rejection = counter[0], now_ms
        history.counters.update(counters)
        history.has_run |= node.state is NodeState.RUNNING
        history.waits = self._advance(history.waits, _waiting_inputs(node), now_ms)
        health = self._judge(node, history, now_ms)
        if history.health is not None and history.health.state is health.state:
            health = replace(health, since_ms=history.health.since_ms)
        history.health, history.seen_ms = health, now_ms
        return health

    def _advance(self, before: dict[str, _Wait], inputs: list[WaitingInput], now_ms: int) -> dict[str, _Wait]:
        """Return the updated waiting time of each input.

        An input's clock restarts when its `offset` or `work` changes.
        """
        waits, busy_readers = {}, set()
        for waiting in inputs:
            wait = before.get(waiting.name) or _Wait(waiting, now_ms, waiting.end, now_ms)
            if (waiting.offset, waiting.work) != (wait.waiting.offset, wait.waiting.work):
                if waiting.offset >= wait.goal:
                    wait = wait._replace(goal=waiting.end, goal_ms=now_ms)
                elif now_ms - wait.goal_ms >= self._timeout_ms / 2:
                    busy_readers.add(waiting.reader)
                wait = wait._replace(since_ms=now_ms)
            elif waiting.offset == NO_OFFSET and waiting.end <= wait.goal:
                wait = wait._replace(since_ms=now_ms)
            waits[waiting.name] = wait._replace(waiting=waiting)
        # A consumer works through a backlog one partition at a time. While it does, reset the waiting time of its other
        # partitions, so that they are not reported as blocked.
        return {
            name: wait._replace(since_ms=now_ms) if wait.waiting.reader in busy_readers else wait
            for name, wait in waits.items()
        }

    def _judge(self, node: PipelineNode, history: _History, now_ms: int) -> PartHealth:
        """Classify a node as blocked, idle, degraded, unknown or OK, and give the reason."""
        progress = node.progress
        limit_ms = self._timeout_ms + (0 if node.is_waiting or node.state in DOWN_STATES else progress.hold_ms)
        if overdue := [wait for wait in history.waits.values() if now_ms - wait.since_ms >= limit_ms]:
            oldest = min(overdue, key=lambda wait: wait.since_ms)
            rebalance = "; its group is rebalancing" if node.state is NodeState.REBALANCING else ""
            return PartHealth(Health.BLOCKED, oldest.since_ms, oldest.waiting.description + rebalance)
        if node.state in _IDLE_STATES:
            backlog = f", with a lag of {node.lag}" if node.lag else ""
            return PartHealth(Health.IDLE, now_ms, f"it {_IDLE_STATES[node.state]}{backlog}")
        if reason := self._degradation(node, history, now_ms):
            return PartHealth(Health.DEGRADED, now_ms, reason)
        if progress.missing_topics:
            return PartHealth(Health.IDLE, now_ms, f"its topic {progress.missing_topics[0]} does not exist")
        if node.state in (NodeState.STARTING, NodeState.UNREACHABLE):
            return PartHealth(Health.UNKNOWN, now_ms, f"it is {node.state}")
        remark = f"unread dead letters: {node.dead_letters}" if node.dead_letters else ""
        return PartHealth(Health.UNKNOWN if progress.unmeasured else Health.OK, now_ms, progress.unmeasured or remark)

    def _degradation(self, node: PipelineNode, history: _History, now_ms: int) -> str:
        """Return why a node is degraded, or an empty string if it is not."""
        recent_ms = now_ms - self._timeout_ms
        if node.state is NodeState.FAILED:
            return "it has failed"
        if node.progress.set_aside:
            return node.progress.set_aside
        if history.rejection is not None and history.rejection[1] > recent_ms:
            return history.rejection[0]
        if node.state is NodeState.STARTING and not history.has_run:
            return ""  # errors are normal at the first start, while input topics are still being created
        if node.is_waiting or any(error.time_ms is not None and error.time_ms > recent_ms for error in node.errors):
            return "it reports errors"
        return ""


def _waiting_inputs(node: PipelineNode) -> list[WaitingInput]:
    """Return a node's inputs with unprocessed records. Without progress on these inputs, the node counts as blocked.

    A process may be down, or starting with an unknown lag. It is then unknown whether records are waiting. Such a node
    gets a placeholder input, so that the node can count as blocked even without lag.
    """
    # Idle nodes need not make progress. The exception is a program or sink whose group has no members: the process may
    # be hanging, which would have caused its removal from the group.
    if node.state in _IDLE_STATES and (node.state is not NodeState.EMPTY or node.kind is NodeKind.GROUP):
        return []
    inputs = list(node.progress.inputs)
    if node.state in DOWN_STATES or (node.state is NodeState.STARTING and node.lag is None):
        reason = "it does not respond" if node.state is NodeState.UNREACHABLE else "it is not running"
        inputs.append(WaitingInput("process", reason, reader="process"))
    return inputs
