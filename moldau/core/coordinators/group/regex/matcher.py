"""Matches names against a client's RE2 pattern: topics for `SubscribedTopicRegex`, ids for ListTransactions.

Matching runs on the event loop, so its cost must not depend on the pattern. The pattern is therefore compiled to a DFA
first, and rejected if the DFA is too large. Apart from this limit, the engine differs from Kafka's RE2/J only in its
limited support for Unicode scripts and non-ASCII literals.

google-re2 is not used because it has no such limit. Its time is linear in the text, but a hostile pattern of 98
characters takes 2 seconds on 10,000 topic names. This engine rejects that pattern within 100 ms.
"""

from __future__ import annotations

from collections.abc import Iterable

from moldau.core.base.errors import ErrorCode, KafkaError
from moldau.core.coordinators.group.regex.automaton import Dfa
from moldau.core.coordinators.group.regex.syntax import BadPattern, parse


class InvalidPattern(KafkaError):
    """The pattern is invalid or exceeds a limit."""

    def __init__(self, reason: str) -> None:
        super().__init__(ErrorCode.INVALID_REGULAR_EXPRESSION, reason)


def matching_names(pattern: str, topics: Iterable[str]) -> frozenset[str]:
    """Return the names that fully match `pattern`. Raise InvalidPattern if it cannot be compiled."""
    try:
        matches = Dfa(parse(pattern)).matches
    except BadPattern as error:
        raise InvalidPattern(f"SubscribedTopicRegex `{pattern}` is not a valid regular expression: {error}.") from None
    return frozenset(filter(matches, topics))
