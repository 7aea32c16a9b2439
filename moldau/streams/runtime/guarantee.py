"""Says which consistency guarantee a program's updating views and tables have, and why."""

from __future__ import annotations

from collections.abc import Collection, Mapping

from moldau.client.pipeline.reports import Consistency, Guarantee

_NAMES_MAX = 5
_LONG_STEP_MS = 2000
_SPARE = "this process is a spare; the working process may report a stronger guarantee"
SEVERAL_PROCESSES = "several processes share the partitions; with moldau.consistent=true, one process does the work"


def consistency(
    sources: Collection[str], obstacles: Mapping[str, str], eventual_outputs: Mapping[str, str], *, is_alone: bool
) -> Consistency | None:
    """Return a program's guarantee, or None if it has no updating output.

    Args:
        sources: The source topics that feed consistent outputs.
        obstacles: For each source topic, why it is not read from cut to cut, or "" if it is.
        eventual_outputs: For each output topic outside the guarantee, the step that causes this.
        is_alone: Whether one process owns all partitions.
    """
    if not sources and not eventual_outputs:
        return None
    if not is_alone:
        return Consistency(Guarantee.EVENTUAL, [SEVERAL_PROCESSES])
    exceptions = [f"{topic} is eventual, because of {step}" for topic, step in sorted(eventual_outputs.items())]
    if not sources:
        return Consistency(Guarantee.EVENTUAL, exceptions)
    by_obstacle: dict[str, list[str]] = {}
    for topic in sorted(sources):
        by_obstacle.setdefault(obstacles.get(topic, "the cuts have not been looked up yet"), []).append(topic)
    if by_obstacle.keys() == {""}:
        return Consistency(Guarantee.TRANSACTIONS, exceptions)
    reasons = [f"{_listed(topics)}: {why or Guarantee.TRANSACTIONS}" for why, topics in by_obstacle.items()]
    return Consistency(Guarantee.OFFSETS, reasons + exceptions)


def spare_consistency(sources: Collection[str], eventual_outputs: Mapping[str, str]) -> Consistency | None:
    """Return the guarantee that a waiting spare can name. It reads no cuts, so it cannot promise whole transactions."""
    best = consistency(sources, dict.fromkeys(sources, ""), eventual_outputs, is_alone=True)
    if best is None:
        return None
    return Consistency(Guarantee.OFFSETS if sources else Guarantee.EVENTUAL, [_SPARE, *best.reasons], is_spare=True)


def long_steps(waiting_since_ms: Mapping[str, int], now_ms: int) -> list[str]:
    """Return a message if views have waited for a while, given when the step of each source topic began."""
    topics = sorted(topic for topic, since_ms in waiting_since_ms.items() if now_ms - since_ms >= _LONG_STEP_MS)
    if not topics:
        return []
    seconds = (now_ms - min(waiting_since_ms.values())) // 1000
    return [
        f"{_listed(topics)}: a large change has been in progress for {seconds} s; views show it when it is complete"
    ]


def _listed(topics: list[str]) -> str:
    more = f" and {len(topics) - _NAMES_MAX} more" if len(topics) > _NAMES_MAX else ""
    return ", ".join(topics[:_NAMES_MAX]) + more
