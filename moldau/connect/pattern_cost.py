"""An upper bound for the work of a backtracking matcher, from the syntax of a regular expression.

The bound counts the ways in which each part can match and go on to the next. `\\S+ ` has one, because no character
that the repeat gives back can be the space. `.* ` has one for each character, and `(a+)+b` has too many to count.
Whatever is not understood counts as too many.
"""

from __future__ import annotations

import re
from bisect import bisect_right
from collections.abc import Sequence
from functools import cache
from re import _parser  # type: ignore[attr-defined]
from typing import Any, NamedTuple

_Items = Sequence[tuple[Any, Any]]

# A set of characters is a bit for each ASCII character, one for all others, and one for the end of the text.
_OTHER, _END = 1 << 128, 1 << 129
_CHARACTERS = _END - 1
_ANYTHING = _CHARACTERS | _END
_SINGLE = ("LITERAL", "NOT_LITERAL", "ANY", "IN")
_REPEATS = ("MAX_REPEAT", "MIN_REPEAT", "POSSESSIVE_REPEAT")
_CATEGORIES = {"DIGIT": r"\d", "SPACE": r"\s", "WORD": r"\w", "NOT_DIGIT": r"\D", "NOT_SPACE": r"\S", "NOT_WORD": r"\W"}
_TOO_MANY = 1e30
_LENGTHS = [round(2 ** (step / 2)) for step in range(6, 49)]


class _Cost(NamedTuple):
    ways: float  # how often what follows can get past its first character
    steps: float


def safe_length(pattern: re.Pattern[str], steps: int, *, searching: bool) -> int:
    """The length up to which no text takes more than `steps`, or -1."""
    try:
        items = _parser.parse(pattern.pattern, pattern.flags)
        anchored = len(items) and str(items[0][1]).startswith("AT_BEGINNING") and not pattern.flags & re.MULTILINE

        def most_steps(length: int) -> float:
            cost = _Estimate(length, pattern.flags).of_sequence(items, _END)
            return (cost.steps + cost.ways) * (length if searching and not anchored else 1)

        safe = bisect_right(_LENGTHS, False, key=lambda length: most_steps(length) > steps)
    except RecursionError:
        return -1
    return _LENGTHS[safe - 1] if safe else -1


class _Estimate:
    def __init__(self, length: int, flags: int) -> None:
        self._length = length
        self._flags = flags

    def of_sequence(self, items: _Items, following: int) -> _Cost:
        """`following` has the characters with which the rest of the pattern can begin."""
        ways, steps = 1.0, 0.0
        for kind, argument in reversed(list(items)):
            own = self._of_item(str(kind), argument, following)
            ways, steps = min(own.ways * ways, _TOO_MANY), min(own.steps + own.ways * steps, _TOO_MANY)
            following = self._first([(kind, argument)], following)
        return _Cost(ways, steps)

    def _of_item(self, kind: str, argument: Any, following: int) -> _Cost:
        if kind in _SINGLE or kind == "AT":
            return _Cost(1, 1)
        if kind == "GROUPREF":
            return _Cost(1, self._length)
        if kind == "SUBPATTERN":
            return self._inside(argument).of_sequence(argument[3], following)
        if kind in ("ATOMIC_GROUP", "ASSERT", "ASSERT_NOT"):
            return _Cost(1, self.of_sequence(argument if kind == "ATOMIC_GROUP" else argument[1], 0).steps + 1)
        if kind == "BRANCH":
            costs = [self.of_sequence(each, following) for each in argument[1]]
            firsts = [self._first(each, following) for each in argument[1]]
            ways = max(
                sum(cost.ways for cost, first in zip(costs, firsts, strict=True) if first >> bit & 1)
                for bit in range(_ANYTHING.bit_length())
            )
            return _Cost(max(ways, 1), sum(cost.steps + 1 for cost in costs))
        if kind in _REPEATS:
            least, most, body = argument
            cost = self._of_repeat(least, most, body, following)
            return _Cost(1, cost.steps) if kind == "POSSESSIVE_REPEAT" else cost
        return _Cost(_TOO_MANY, _TOO_MANY)

    def _of_repeat(self, least: int, most: int, body: _Items, following: int) -> _Cost:
        rounds = min(most, max(self._length, least))
        first = self._first(body, _ANYTHING)
        once = self.of_sequence(body, following if most == 1 else following | first)
        if once.ways > 1 and rounds > 8:
            return _Cost(_TOO_MANY, _TOO_MANY)
        ways = once.ways**rounds
        exits = rounds - least + 1 if first & following else 1
        return _Cost(ways * exits, ways / once.ways * rounds * (once.steps + 1))

    def _inside(self, group: Any) -> _Estimate:
        return _Estimate(self._length, self._flags | group[1])

    def _first(self, items: _Items, following: int) -> int:
        """The characters with which the items, and then what follows them, can begin. It may have too many."""
        found = 0
        for code, argument in items:
            kind = str(code)
            if kind in _SINGLE:
                return found | _characters(kind, tuple(argument) if kind == "IN" else argument, self._flags)
            if kind == "SUBPATTERN":
                own = self._inside(argument)._first(argument[3], _EMPTY)
            elif kind == "ATOMIC_GROUP":
                own = self._first(argument, _EMPTY)
            elif kind == "BRANCH":
                own = 0
                for each in argument[1]:
                    own |= self._first(each, _EMPTY)
            elif kind in _REPEATS:
                own = self._first(argument[2], _EMPTY) | (0 if argument[0] else _EMPTY)
            elif kind == "AT":
                own = _END | 1 << 10 if str(argument).startswith("AT_END") else _EMPTY
            else:
                return _ANYTHING
            found |= own & _ANYTHING
            if not own & _EMPTY:
                return found
        return found | following


_EMPTY = _END << 1  # in a result of `_first`: the items can match without a character


@cache
def _characters(kind: str, argument: Any, flags: int) -> int:
    if kind == "ANY":
        return _CHARACTERS
    members = argument if kind == "IN" else [("LITERAL", argument)]
    negated, other, parts = kind == "NOT_LITERAL", False, []
    for code, value in members:
        if str(code) == "NEGATE":
            negated = True
        elif str(code) == "CATEGORY":
            parts.append(_CATEGORIES[str(value).removeprefix("CATEGORY_")])
            other = True
        else:
            low, high = value if str(code) == "RANGE" else (value, value)
            parts.append(f"\\U{low:08x}-\\U{high:08x}")
            other = other or high > 127
    found = 0
    for own in {0, flags & re.IGNORECASE, re.ASCII, re.ASCII | flags & re.IGNORECASE}:  # a group may switch them
        matches = re.compile(f"[{'^' * negated}{''.join(parts)}]", own).match
        found |= sum(1 << code for code in range(128) if matches(chr(code)))
    folds = flags & re.IGNORECASE and found & (1 << ord("i") | 1 << ord("k") | 1 << ord("s"))  # the Kelvin sign is a K
    return found | _OTHER if negated or other or folds else found
