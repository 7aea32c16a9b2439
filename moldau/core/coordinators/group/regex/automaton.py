"""Compiles a parsed regular expression to a DFA, which costs two look-ups per character whatever the pattern.

The tree becomes an NFA, whose states ("places") consume a character or fork. Each reachable set of places is one row of
the DFA's table. Both steps count their work, so an expensive pattern is rejected before it is matched.
"""

from __future__ import annotations

from moldau.core.coordinators.group.regex.syntax import (
    ASCII,
    WORD,
    Alternation,
    Assertion,
    BadPattern,
    CharSet,
    Concatenation,
    RegexNode,
    Repetition,
)

# Limits per pattern: NFA states with repetitions expanded, and steps of compilation.
PLACES_MAX = 2_000
EFFORT_MAX = 100_000

# The accepting place, which is the first of every pattern.
_FINAL = 1

# What is on one side of a position: a word character, another character, or the start or end of the name.
_WORD, _OTHER, _EDGE = "word", "other", "edge"

# The dead state: no name that continues with this character matches.
_NOWHERE = -1


class Dfa:
    """Matches whole names."""

    def __init__(self, tree: RegexNode) -> None:
        """Raises BadPattern if the pattern exceeds a limit."""
        rows = _DfaBuilder(_Nfa(tree))
        self._rows = rows.rows
        self._accepting = rows.accepting
        self._columns = rows.columns
        self._others = rows.others

    def matches(self, name: str) -> bool:
        rows, columns, others, row = self._rows, self._columns, self._others, 0
        for character in name:
            row = rows[row][columns.get(character, others)]
            if row == _NOWHERE:
                return False
        return self._accepting[row]


class _Nfa:
    """The NFA. Each place is a bit, and has a character set or an assertion, and its successors."""

    def __init__(self, tree: RegexNode) -> None:
        self.effort = 0
        self.reads: list[int] = [0]
        self.forks: dict[int, str] = {}
        self.after: list[int] = [0]
        self.first = self._enter(tree, _FINAL)

    def spend(self, steps: int) -> None:
        self.effort += steps
        if self.effort > EFFORT_MAX:
            raise BadPattern("it takes too many steps to match")

    def _place(self, reads: int, after: int) -> int:
        if len(self.reads) > PLACES_MAX:
            raise BadPattern(f"it has more than {PLACES_MAX} characters with its repetitions expanded")
        self.reads.append(reads)
        self.after.append(after)
        return 1 << (len(self.reads) - 1)

    def _fork(self, kind: str, after: int) -> int:
        place = self._place(0, after)
        self.forks[place] = kind
        return place

    def _enter(self, node: RegexNode, after: int) -> int:
        """Add the places of `node`, followed by the places `after`, and return its start places."""
        self.spend(1)
        if isinstance(node, CharSet):
            return self._place(node.mask, after)
        if isinstance(node, Assertion):
            return self._fork(node.kind, after)
        if isinstance(node, Concatenation):
            for part in reversed(node.parts):
                after = self._enter(part, after)
            return after
        if isinstance(node, Alternation):
            begins = 0
            for option in node.options:
                begins |= self._enter(option, after)
            return begins
        return self._repeat(node, after)

    def _repeat(self, node: Repetition, after: int) -> int:
        least = node.least
        if node.most is None:
            again = self._fork("always", after)
            begins = self._enter(node.part, again)
            self.after[again.bit_length() - 1] |= begins
            after = begins if least else again
            least -= 1
        else:
            end = after
            for _ in range(node.most - least):
                after = self._enter(node.part, after) | end
        for _ in range(least):
            after = self._enter(node.part, after)
        return after


class _DfaBuilder:
    """Subset construction: one row for each set of places that a prefix of some name reaches."""

    def __init__(self, places: _Nfa) -> None:
        self._places = places
        self._always = sum(place for place, kind in places.forks.items() if kind == "always")
        self._passable = {
            (before, behind): sum(place for place, kind in places.forks.items() if _holds(kind, before, behind))
            for before in (_WORD, _OTHER, _EDGE)
            for behind in (_WORD, _OTHER, _EDGE)
        }
        self._has_borders = len(set(self._passable.values())) > 1
        self.columns: dict[str, int] = {}
        self._kinds = self._characters()
        self.others = len(self._kinds) - 1
        self.rows: list[list[int]] = []
        self.accepting: list[bool] = []
        self._sets = [(self._open(places.first, self._always), _EDGE)]
        self._numbers = {self._sets[0]: 0}
        for reached, before in self._sets:  # grows during the loop
            self._add(reached, before)

    def _characters(self) -> list[tuple[str, int]]:
        """One column per class of equivalent characters: word or not, and the places that consume it."""
        masks = [WORD, *{*self._places.reads}]
        self._places.spend(len(masks) * len(ASCII) // 10)
        kinds: dict[tuple[int, ...], int] = {}
        found: list[tuple[str, int]] = []
        for code in range(len(ASCII) + 1):  # the last one represents all others
            key = tuple(mask >> code & 1 for mask in masks)
            if key not in kinds or code == len(ASCII):
                kinds[key] = len(found)
                readers = sum(1 << place for place, reads in enumerate(self._places.reads) if reads >> code & 1)
                found.append((_WORD if key[0] else _OTHER, readers))
            if code < len(ASCII):
                self.columns[ASCII[code]] = kinds[key]
        return found

    def _add(self, reached: int, before: str) -> None:
        self.accepting.append(bool(self._open(reached, self._passable[before, _EDGE]) & _FINAL))
        opened = {side: self._open(reached, self._passable[before, side]) for side in (_WORD, _OTHER)}
        following: dict[int, int] = {}
        row = []
        for side, readers in self._kinds:
            hits = opened[side] & readers
            if not hits:
                row.append(_NOWHERE)
                continue
            if hits not in following:
                following[hits] = self._past(hits)
            key = (following[hits], side if self._has_borders else _OTHER)
            if key not in self._numbers:
                self._numbers[key] = len(self._sets)
                self._sets.append(key)
            row.append(self._numbers[key])
        self._places.spend(len(row))
        self.rows.append(row)

    def _past(self, hits: int) -> int:
        """The places that follow once `hits` have consumed their character."""
        reached = 0
        while hits:
            place = hits & -hits
            hits ^= place
            reached |= self._places.after[place.bit_length() - 1]
            self._places.spend(1)
        return self._open(reached, self._always)

    def _open(self, reached: int, passable: int) -> int:
        """The epsilon closure of `reached` over the `passable` forks."""
        waiting = reached & passable
        while waiting:
            fork = waiting & -waiting
            fresh = self._places.after[fork.bit_length() - 1] & ~reached
            reached |= fresh
            waiting = (waiting ^ fork) | (fresh & passable)
            self._places.spend(1)
        return reached & ~self._always


def _holds(kind: str, before: str, behind: str) -> bool:
    """Whether a fork's assertion holds between these two sides."""
    if kind == "start":
        return before == _EDGE
    if kind == "end":
        return behind == _EDGE
    if kind == "always":
        return True
    return ((before == _WORD) != (behind == _WORD)) == (kind == "word")
