"""Compiles a parsed regular expression to a DFA. For any pattern, matching then costs two lookups per character.

The syntax tree is first turned into an NFA, whose states are called places. A place either consumes a character, or is
a fork that consumes nothing. Each reachable set of places then becomes one row of the DFA's table. Both steps count
their work, so an expensive pattern is rejected before it is matched.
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

# These limit the cost of one pattern. The first limit is on NFA states, after repetitions are expanded. The second is
# on the steps of compilation.
PLACES_MAX = 2_000
EFFORT_MAX = 100_000

# The bit of the accepting NFA state, which is always state 0.
_FINAL = 1

# What is on one side of a position: a word character, another character, or the start or end of the name.
_WORD = "word"
_OTHER = "other"
_EDGE = "edge"

# The dead state: no name that continues with this character matches.
_NOWHERE = -1


class _Nfa:
    """The nondeterministic automaton (NFA) of a parsed pattern.

    Its states are called places, and a set of places is a bit mask. Each place either consumes a character or checks an
    assertion, and has a set of successors.
    """

    def __init__(self, tree: RegexNode) -> None:
        self.effort = 0
        self.reads: list[int] = [0]
        self.forks: dict[int, str] = {}
        self.after: list[int] = [0]
        self.first = self._enter(tree, _FINAL)

    def spend(self, steps: int) -> None:
        """Count compilation steps, and raise BadPattern if the pattern needs too many."""
        self.effort += steps
        if self.effort > EFFORT_MAX:
            raise BadPattern("it takes too many steps to match")

    def _place(self, reads: int, after: int) -> int:
        """Add an NFA state that consumes one of the characters in `reads`, and return its bit."""
        if len(self.reads) > PLACES_MAX:
            raise BadPattern(f"it has more than {PLACES_MAX} characters once its repetitions are expanded")
        self.reads.append(reads)
        self.after.append(after)
        return 1 << (len(self.reads) - 1)

    def _fork(self, kind: str, after: int) -> int:
        """Add an NFA state that checks the assertion `kind` and consumes nothing. Return its bit."""
        place = self._place(0, after)
        self.forks[place] = kind
        return place

    def _enter(self, node: RegexNode, after: int) -> int:
        """Add the NFA states for `node`, leading to the states `after`. Return the start states."""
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
        """Add the NFA states for a repetition, leading to the states `after`. Return the start states."""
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


class Dfa:
    """A deterministic finite automaton that tests whether a whole name matches a pattern.

    Its table is built by subset construction: it has one row for each reachable set of NFA states.
    """

    def __init__(self, tree: RegexNode) -> None:
        """Compile a parsed pattern. Raise BadPattern if it exceeds a limit."""
        places = self._places = _Nfa(tree)
        self._always = sum(place for place, kind in places.forks.items() if kind == "always")
        self._passable = {
            (before, behind): sum(place for place, kind in places.forks.items() if _holds(kind, before, behind))
            for before in (_WORD, _OTHER, _EDGE)
            for behind in (_WORD, _OTHER, _EDGE)
        }
        self._has_borders = len(set(self._passable.values())) > 1
        self._columns: dict[str, int] = {}
        self._kinds = self._characters()
        self._others = len(self._kinds) - 1
        self._rows: list[list[int]] = []
        self._accepting: list[bool] = []
        self._sets = [(self._open(places.first, self._always), _EDGE)]
        self._numbers = {self._sets[0]: 0}
        for reached, before in self._sets:  # `_add` appends to this list during the loop
            self._add(reached, before)

    def matches(self, name: str) -> bool:
        rows = self._rows
        columns = self._columns
        others = self._others
        row = 0
        for character in name:
            row = rows[row][columns.get(character, others)]
            if row == _NOWHERE:
                return False
        return self._accepting[row]

    def _characters(self) -> list[tuple[str, int]]:
        """Group the characters that the pattern treats alike, and give each group a table column.

        Return, for each column, whether it holds word characters and which NFA states consume them.
        """
        masks = [WORD, *{*self._places.reads}]
        self._places.spend(len(masks) * len(ASCII) // 10)
        kinds: dict[tuple[int, ...], int] = {}
        classes: list[tuple[str, int]] = []
        for code in range(len(ASCII) + 1):  # the last code stands for all non-ASCII characters
            key = tuple(mask >> code & 1 for mask in masks)
            if key not in kinds or code == len(ASCII):
                kinds[key] = len(classes)
                readers = sum(1 << place for place, reads in enumerate(self._places.reads) if reads >> code & 1)
                classes.append((_WORD if key[0] else _OTHER, readers))
            if code < len(ASCII):
                self._columns[ASCII[code]] = kinds[key]
        return classes

    def _add(self, reached: int, before: str) -> None:
        """Add the DFA's table row for a set of NFA states. Queue any new successor sets.

        `before` is the kind of the previous character. It is needed for assertions such as word boundaries.
        """
        self._accepting.append(bool(self._open(reached, self._passable[before, _EDGE]) & _FINAL))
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
        self._rows.append(row)

    def _past(self, hits: int) -> int:
        """Return the NFA states that are reached after the states `hits` consume their character."""
        reached = 0
        while hits:
            place = hits & -hits
            hits ^= place
            reached |= self._places.after[place.bit_length() - 1]
            self._places.spend(1)
        return self._open(reached, self._always)

    def _open(self, reached: int, passable: int) -> int:
        """Return the epsilon closure of the NFA states `reached`, passing only through the states in `passable`."""
        waiting = reached & passable
        while waiting:
            fork = waiting & -waiting
            fresh = self._places.after[fork.bit_length() - 1] & ~reached
            reached |= fresh
            waiting = (waiting ^ fork) | (fresh & passable)
            self._places.spend(1)
        return reached & ~self._always


def _holds(kind: str, before: str, behind: str) -> bool:
    """Return whether a zero-width assertion holds, given what is on each side of the position."""
    if kind == "start":
        return before == _EDGE
    if kind == "end":
        return behind == _EDGE
    if kind == "always":
        return True
    return ((before == _WORD) != (behind == _WORD)) == (kind == "word")
