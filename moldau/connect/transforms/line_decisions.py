"""Makes filters decide once for a line that is read in pieces: later pieces go where the first one went."""

from __future__ import annotations

from collections.abc import Callable, Hashable

from moldau.connect.transforms.base import Outcome, Record

_DECISIONS_MAX = 10_000

Apply = Callable[[Record], Outcome]


class LineDecisions:
    """What the filters of one chain did with the first pieces of the latest long lines."""

    def __init__(self) -> None:
        self._topics: dict[tuple[Hashable, str, str], list[str]] = {}  # by line, step and the topic before that step

    def once(self, line: Hashable, step_name: str, apply: Apply) -> Apply:
        """Wrap a filter's `apply` for a piece of `line`."""

        def decide(record: Record) -> Outcome:
            key = line, step_name, record.topic
            if key in self._topics:
                return [record.replace(topic=topic) for topic in self._topics[key]]
            outcome = apply(record)
            results = [outcome] if isinstance(outcome, Record) else outcome or []
            self._topics[key] = [result.topic for result in results]
            if len(self._topics) > _DECISIONS_MAX:
                del self._topics[next(iter(self._topics))]
            return outcome

        return decide
