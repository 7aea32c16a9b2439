"""Resets a group's offsets in two steps: compute a plan from the form, then commit the plan that was shown.

Planning changes nothing. The plan is not recomputed for the commit, because "latest" may have moved by then.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime

from moldau.client.admin.metadata import cluster_state
from moldau.client.admin.offsets import partition_offsets
from moldau.client.errors import NotFound, require_offsets, require_time_offsets
from moldau.client.groups.group_admin import commit, find_share_group, one_group
from moldau.client.groups.offset_reset import (
    OffsetBounds,
    OffsetChange,
    ResetStrategy,
    ResetTarget,
    clamped,
    parse_target,
    parse_topics,
    plan,
    read_plan,
)
from moldau.client.groups.share_offsets import readable_ends, reset_share_offsets
from moldau.client.model import EARLIEST, LATEST
from moldau.client.net.broker_pool import BrokerPool
from moldau.console.errors import PageError, input_errors

Key = tuple[str, int]

EACH = "each"  # the strategy in which the user enters an offset for each partition
KINDS = {
    "earliest": "Earliest",
    "latest": "Latest",
    "time": "Time (UTC)",
    "ago": "Duration ago",
    "shift": "Shift by a number of records",
    "offset": "Offset",
    EACH: "Offset per partition",
}


def target_of(kind: str, value: str, now_ms: int) -> ResetTarget:
    """Convert the reset strategy and value from the form to a ResetTarget. Raise PageError if they are invalid."""
    text = value.strip()
    if kind == "time":
        text = f"@{_utc(text)}"
    elif kind == "ago":
        text = _duration(text)
    elif kind == "shift":
        text = text if text[:1] in "+-" else f"+{text}"
    elif kind in ("earliest", "latest"):
        text = kind
    elif kind != "offset":
        raise PageError(f"{kind[:40]!r} is not a reset strategy.")
    with suppress(ValueError):
        if (target := parse_target(text, now_ms)).kind is _KINDS[kind]:
            return target
    raise PageError(f"{value[:60]!r} cannot be used: {_EXAMPLES[kind]}")


_KINDS = {
    "earliest": ResetStrategy.EARLIEST,
    "latest": ResetStrategy.LATEST,
    "time": ResetStrategy.TIME,
    "ago": ResetStrategy.TIME,
    "shift": ResetStrategy.SHIFT,
    "offset": ResetStrategy.OFFSET,
}
_EXAMPLES = {
    "time": "a time looks like 2026-11-24T08:00.",
    "ago": "a duration looks like 90 min, 2 h, 3 d or PT1H30M.",
    "shift": "a number of records looks like 100 or -100.",
    "offset": "an offset is a non-negative number.",
}
_UNITS = {"s": "PT{}S", "sec": "PT{}S", "min": "PT{}M", "m": "PT{}M", "h": "PT{}H", "d": "P{}D", "w": "P{}W"}


def _utc(text: str) -> str:
    """Add the UTC zone to an ISO time that has none, since the console shows UTC. Other text is unchanged."""
    if text.isascii() and text.isdigit():
        return text
    try:
        moment = datetime.fromisoformat(text)
    except ValueError:
        return text
    return (moment.replace(tzinfo=UTC) if moment.tzinfo is None else moment).isoformat()


def _duration(text: str) -> str:
    """Convert a duration such as `90 min` to ISO-8601."""
    digits = text[: len(text) - len(text.lstrip("0123456789"))]
    unit = text[len(digits) :].strip().lower()
    return f"-{_UNITS[unit].format(digits)}" if digits and unit in _UNITS else text.upper()


def plan_reset(
    brokers: BrokerPool, group: str, kind: str, value: str, topics: Sequence[str], now_ms: int
) -> list[OffsetChange]:
    """Return the new offset of each partition, clamped to the partition's range. Raise PageError for invalid input.

    `topics` holds TOPIC or TOPIC:0,1. If it is empty, all partitions with a committed offset are reset.
    """
    state = cluster_state(brokers)
    partitions = {topic.name: [part.id for part in topic.partitions] for topic in state.topics}
    try:
        committed = one_group(brokers, group).committed
    except NotFound:
        committed = {}
    with input_errors():
        if kind == EACH:
            steps = read_plan(value.splitlines(), committed)
            keys = [step.key for step in steps]
        else:
            steps = []
            wanted = parse_topics(topics)
            keys = _keys(wanted, partitions) if wanted else sorted(committed)
    unknown = [key for key in keys if key[1] not in partitions.get(key[0], ())]
    if unknown:
        raise PageError(f"Partition {unknown[0][0]}-{unknown[0][1]} does not exist, or you may not see it.", 404)
    if not keys:
        raise PageError(f"Group {group} has committed no offsets: enter the topics to reset.")
    leaderless = [key for key in keys if key not in state.leaders]
    if leaderless:
        raise PageError(f"{leaderless[0][0]}-{leaderless[0][1]} has no leader now: its offsets are not known.", 503)
    starts, ends = (partition_offsets(brokers, state.leaders, keys, where) for where in (EARLIEST, LATEST))
    require_offsets(keys, starts, ends)
    if find_share_group(brokers, group) is not None:
        ends = readable_ends(brokers, group, ends)
    if kind == EACH:
        return clamped(steps, starts, ends)
    target = target_of(kind, value, now_ms)
    at_time = {}
    if target.kind is ResetStrategy.TIME:
        at_time = partition_offsets(brokers, state.leaders, keys, target.number)
        require_time_offsets(keys, at_time)
    bounds = {key: OffsetBounds(starts[key], ends[key], at_time.get(key, -1)) for key in keys}
    with input_errors():
        return plan(target, committed, bounds)


def _keys(wanted: Mapping[str, frozenset[int]], partitions: Mapping[str, Sequence[int]]) -> list[Key]:
    """Expand a selection of topics to partitions. An empty set selects all. Raise PageError for an unknown topic."""
    missing = [name for name in wanted if name not in partitions]
    if missing:
        raise PageError(f"Topic {missing[0]} does not exist, or you may not see it.", 404)
    return [(name, number) for name in sorted(wanted) for number in sorted(wanted[name] or partitions[name])]


def plan_text(steps: Sequence[OffsetChange]) -> str:
    """Format a reset plan as TOPIC,PARTITION,OFFSET lines for a form field."""
    return "\n".join(f"{step.topic},{step.partition},{step.new}" for step in steps)


def apply(brokers: BrokerPool, group: str, text: str) -> int:
    """Commit the offsets in a plan's text, and return their number.

    Raise PageError if the plan is invalid or empty, and KafkaError if the broker rejects it.
    """
    with input_errors():
        steps = read_plan(text.splitlines(), {})
    if not steps:
        raise PageError("The plan is empty: nothing was changed.")
    store = commit if find_share_group(brokers, group) is None else reset_share_offsets
    store(brokers, group, {step.key: step.new for step in steps})
    return len(steps)
