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
    HealthCode,
    NodeKind,
    NodeState,
    PartHealth,
    PipelineGraph,
    PipelineNode,
    WaitingInput,
)

_IDLE_STATES = {
    NodeState.EMPTY: ("has no members", HealthCode.NO_MEMBERS),
    NodeState.PAUSED: ("is paused", HealthCode.PAUSED),
    NodeState.STOPPED: ("is stopped", HealthCode.STOPPED),
}
_UNKNOWN_STATES = {NodeState.STARTING: HealthCode.STARTING, NodeState.UNREACHABLE: HealthCode.NO_RESPONSE}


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
        if node.progress.reads_only_copies and not history.has_run:
            history.waits = {}
            reason = "it reads mirrored topics, and does not run at this site"
            health = PartHealth(Health.IDLE, now_ms, reason, HealthCode.RUNS_AT_SOURCE)
        else:
            history.waits = self._advance(history.waits, _waiting_inputs(node), now_ms)
            health = self._judge(node, history, now_ms)
        if history.health is not None and history.health.state is health.state:
            health = replace(health, since_ms=history.health.since_ms)
        history.health = health
        history.seen_ms = now_ms
        return health

    def _advance(self, before: dict[str, _Wait], inputs: list[WaitingInput], now_ms: int) -> dict[str, _Wait]:
        """Return the updated waiting time of each input.

        An input's clock restarts when its `offset` or `work` changes.
        """
        waits = {}
        busy_readers = set()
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
            return PartHealth(
                Health.BLOCKED, oldest.since_ms, oldest.waiting.description + rebalance, oldest.waiting.code
            )
        if node.state in _IDLE_STATES:
            backlog = f", with a lag of {node.lag}" if node.lag else ""
            phrase, code = _IDLE_STATES[node.state]
            return PartHealth(Health.IDLE, now_ms, f"it {phrase}{backlog}", code)
        if degradation := self._degradation(node, history, now_ms):
            return PartHealth(Health.DEGRADED, now_ms, *degradation)
        if progress.missing_topics:
            reason = f"its topic {progress.missing_topics[0]} does not exist"
            return PartHealth(Health.IDLE, now_ms, reason, HealthCode.MISSING_TOPIC)
        if node.state in _UNKNOWN_STATES:
            return PartHealth(Health.UNKNOWN, now_ms, f"it is {node.state}", _UNKNOWN_STATES[node.state])
        if progress.unmeasured:
            return PartHealth(Health.UNKNOWN, now_ms, progress.unmeasured, HealthCode.UNMEASURED)
        if node.dead_letters:
            return PartHealth(Health.OK, now_ms, f"unread dead letters: {node.dead_letters}", HealthCode.DEAD_LETTERS)
        return PartHealth(Health.OK, now_ms)

    def _degradation(self, node: PipelineNode, history: _History, now_ms: int) -> tuple[str, HealthCode] | None:
        """Return why a node is degraded, as a text and a code, or None if it is not."""
        recent_ms = now_ms - self._timeout_ms
        if node.state is NodeState.FAILED:
            return "it has failed", HealthCode.FAILED
        if node.progress.set_aside:
            return node.progress.set_aside, HealthCode.INCOMPLETE
        if history.rejection is not None and history.rejection[1] > recent_ms:
            return history.rejection[0], HealthCode.SETBACKS
        if node.state is NodeState.STARTING and not history.has_run:
            return None  # errors are normal at the first start, while input topics are still being created
        if node.is_waiting:
            return "it waits or retries", HealthCode.ERRORS
        if any(error.time_ms is not None and error.time_ms > recent_ms for error in node.errors):
            return "it reports errors", HealthCode.ERRORS
        return None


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
    if node.state is NodeState.UNREACHABLE:
        inputs.append(WaitingInput("process", "it does not respond", reader="process", code=HealthCode.NO_RESPONSE))
    elif node.state is NodeState.FAILED or (node.state is NodeState.STARTING and node.lag is None):
        inputs.append(WaitingInput("process", "it is not running", reader="process", code=HealthCode.NOT_RUNNING))
    return inputs
