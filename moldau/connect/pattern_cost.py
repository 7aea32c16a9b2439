"""Estimates the worst-case work of matching a regular expression, from its syntax.

The estimate counts the ways in which each part can match and then continue with the next part:

- `[a-z]+;` has one way, because backtracking can only give back letters, and no letter matches the semicolon.
- `.*;` has one way for each character of the text.
- `(a+)+b` has exponentially many ways, and counts as unbounded.

Any unknown construct also counts as unbounded.
"""

from __future__ import annotations

import re
from bisect import bisect_right
from collections.abc import Sequence
from functools import cache
from re import _parser  # type: ignore[attr-defined]
from typing import Any, NamedTuple

_Items = Sequence[tuple[Any, Any]]

# A character set is a bit mask: one bit per ASCII character, one for all other characters, and one for the end of text.
_OTHER = 1 << 128
_END = 1 << 129
_CHARACTERS = _END - 1
_ANYTHING = _CHARACTERS | _END
_SINGLE = ("LITERAL", "NOT_LITERAL", "ANY", "IN")
_REPEATS = ("MAX_REPEAT", "MIN_REPEAT", "POSSESSIVE_REPEAT")
_CATEGORIES = {"DIGIT": r"\d", "SPACE": r"\s", "WORD": r"\w", "NOT_DIGIT": r"\D", "NOT_SPACE": r"\S", "NOT_WORD": r"\W"}
_TOO_MANY = 1e30
_LENGTHS = [round(2 ** (step / 2)) for step in range(6, 49)]


class _Cost(NamedTuple):
    ways: float  # in how many ways matching can continue into the rest of the pattern
    steps: float


def safe_length(pattern: re.Pattern[str], steps: int, *, searching: bool) -> int:
    """Return a safe text length for a pattern, or -1 if none is known.

    Up to that length, matching takes at most the given number of steps.
    """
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
    """Computes the worst-case cost of the parts of a parsed pattern, for texts of a given length."""

    def __init__(self, length: int, flags: int) -> None:
        self._length = length
        self._flags = flags

    def of_sequence(self, items: _Items, following: int) -> _Cost:
        """Return the worst-case cost of matching a sequence of pattern items.

        `following` is the set of characters with which the rest of the pattern can begin.
        """
        ways = 1.0
        steps = 0.0
        for kind, argument in reversed(list(items)):
            cost = self._of_item(str(kind), argument, following)
            ways = min(cost.ways * ways, _TOO_MANY)
            steps = min(cost.steps + cost.ways * steps, _TOO_MANY)
            following = self._first([(kind, argument)], following)
        return _Cost(ways, steps)

    def _of_item(self, kind: str, argument: Any, following: int) -> _Cost:
        """Return the worst-case cost of matching one item of a parsed pattern, such as a group or a repeat."""
        if kind in _SINGLE or kind == "AT":
            return _Cost(1, 1)
        if kind == "GROUPREF":
            return _Cost(1, self._length)
        if kind == "SUBPATTERN":
            return self._inside(argument).of_sequence(argument[3], following)
        if kind in ("ATOMIC_GROUP", "ASSERT", "ASSERT_NOT"):
            return _Cost(1, self.of_sequence(argument if kind == "ATOMIC_GROUP" else argument[1], 0).steps + 1)
        if kind == "BRANCH":
            costs = [self.of_sequence(branch, following) for branch in argument[1]]
            firsts = [self._first(branch, following) for branch in argument[1]]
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
        """Return the worst-case cost of repeating `body`. The arguments `least` and `most` bound the count."""
        rounds = min(most, max(self._length, least))
        first = self._first(body, _ANYTHING)
        once = self.of_sequence(body, following if most == 1 else following | first)
        if once.ways > 1 and rounds > 8:
            return _Cost(_TOO_MANY, _TOO_MANY)
        ways = once.ways**rounds
        exits = rounds - least + 1 if first & following else 1
        return _Cost(ways * exits, ways / once.ways * rounds * (once.steps + 1))

    def _inside(self, group: Any) -> _Estimate:
        """Return an estimator for the inside of a group, with the flags that the group turns on."""
        return _Estimate(self._length, self._flags | group[1])

    def _first(self, items: _Items, following: int) -> int:
        """Return a bit mask of the characters with which a match of `items` can begin. It may be a superset.

        If the items can match the empty string, `following` is included.
        """
        mask = 0
        for code, argument in items:
            kind = str(code)
            if kind in _SINGLE:
                return mask | _characters(kind, tuple(argument) if kind == "IN" else argument, self._flags)
            if kind == "SUBPATTERN":
                item_mask = self._inside(argument)._first(argument[3], _EMPTY)
            elif kind == "ATOMIC_GROUP":
                item_mask = self._first(argument, _EMPTY)
            elif kind == "BRANCH":
                item_mask = 0
                for branch in argument[1]:
                    item_mask |= self._first(branch, _EMPTY)
            elif kind in _REPEATS:
                item_mask = self._first(argument[2], _EMPTY) | (0 if argument[0] else _EMPTY)
            elif kind == "AT":
                item_mask = _END | 1 << 10 if str(argument).startswith("AT_END") else _EMPTY
            else:
                return _ANYTHING
            mask |= item_mask & _ANYTHING
            if not item_mask & _EMPTY:
                return mask
        return mask | following


_EMPTY = _END << 1  # `_first` sets this bit if a part of the pattern can match the empty string.


@cache
def _characters(kind: str, argument: Any, flags: int) -> int:
    """Return a bit mask of the characters that a literal, a character class or a dot can match."""
    if kind == "ANY":
        return _CHARACTERS
    members = argument if kind == "IN" else [("LITERAL", argument)]
    negated = kind == "NOT_LITERAL"
    other = False
    parts = []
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
    mask = 0
    for variant in {0, flags & re.IGNORECASE, re.ASCII, re.ASCII | flags & re.IGNORECASE}:  # groups may change flags
        matches = re.compile(f"[{'^' * negated}{''.join(parts)}]", variant).match
        mask |= sum(1 << code for code in range(128) if matches(chr(code)))
    # When case is ignored, i, k and s also match non-ASCII characters, such as the Kelvin sign.
    folds = flags & re.IGNORECASE and mask & (1 << ord("i") | 1 << ord("k") | 1 << ord("s"))
    return mask | _OTHER if negated or other or folds else mask
