"""Filters and routers decide only once for a line that is read in pieces, because it exceeds `line.max.bytes`.

They see the first piece, and the other pieces are dropped, skipped or routed with it. A Python transform also gets the
other pieces of a line that it keeps. If it drops one, the task warns and counts the transform's `dropped_pieces`. If
the task restarts within the line, the rest counts as a new line.
"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Callable, Hashable
from typing import TypeVar

from moldau.connect.transforms.base import Outcome, Record
from moldau.core.base.log_limiter import LogLimiter

logger = logging.getLogger("moldau.connect")

_DECISIONS_MAX = 10_000
_DROPPED_PIECE = (
    "Transform %s has kept the first piece of a line above line.max.bytes, but dropped a later one, which lacks the "
    "line's fields. Raise line.max.bytes. The step's counter dropped_pieces has further ones."
)

Apply = Callable[[Record], Outcome]
T = TypeVar("T")


class LineDecisions:
    """What the steps of one chain did with the first pieces of the latest long lines."""

    def __init__(self) -> None:
        self._topics: dict[Hashable, list[str]] = {}  # by line, step and the topic before that step
        self._matches: dict[Hashable, bool] = {}  # by the same: whether the step's predicate has matched
        self._warnings = LogLimiter(logger)

    def once(self, line: Hashable, step_name: str, apply: Apply) -> Apply:
        """Wrap a filter's `apply` for a piece of `line`. It is called only for the first piece."""

        def decide(record: Record) -> Outcome:
            key = line, step_name, record.topic
            if key in self._topics:
                return [record.replace(topic=topic) for topic in self._topics[key]]
            return self._apply_to_first(key, apply, record)

        return decide

    def following_first(self, line: Hashable, step_name: str, apply: Apply, counts: Counter[str]) -> Apply:
        """Wrap a user's `apply`. It may remove data, so it gets each piece of a line that it keeps."""

        def decide(record: Record) -> Outcome:
            key = line, step_name, record.topic
            topics = self._topics.get(key)
            if topics == []:
                return None
            if topics is None:
                return self._apply_to_first(key, apply, record)
            outcome = apply(record)
            if isinstance(outcome, Record):
                return [outcome.replace(topic=topic) for topic in dict.fromkeys(topics)]
            if not outcome:
                counts["dropped_pieces"] += 1
                if step_name not in self._warnings.logged:
                    self._warnings.warn(_DROPPED_PIECE, step_name, key=step_name)
            return outcome

        return decide

    def from_first_match(self, line: Hashable, step_name: str, test: Callable[[Record], bool], apply: Apply) -> Apply:
        """Apply a step to the first piece of `line` that its predicate matches, and to all later ones."""

        def decide(record: Record) -> Outcome:
            key = line, step_name, record.topic
            if key not in self._matches and not test(record):
                return record
            _remember(self._matches, key, True)
            return apply(record)

        return decide

    def _apply_to_first(self, key: Hashable, apply: Apply, record: Record) -> Outcome:
        _remember(self._topics, key, [])  # if the step raises, the rest of the line is dropped
        outcome = apply(record)
        self._topics[key] = [result.topic for result in records_of(outcome)]
        return outcome


def records_of(outcome: Outcome) -> list[Record]:
    results = outcome if isinstance(outcome, list) else [outcome]
    return [result for result in results if isinstance(result, Record)]


def _remember(decisions: dict[Hashable, T], key: Hashable, decision: T) -> None:
    decisions[key] = decision
    if len(decisions) > _DECISIONS_MAX:
        del decisions[next(iter(decisions))]
