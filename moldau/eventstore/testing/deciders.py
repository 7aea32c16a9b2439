"""Scenarios for deciders: past events, a command, and its events or its error."""

from __future__ import annotations

import copy
import re
from collections.abc import Sequence
from typing import Any, Generic, Self, TypeVar

from moldau.eventstore.decider import Decider
from moldau.eventstore.states.fold import evolve, initial_of
from moldau.eventstore.testing.failures import listed, require_equal
from moldau.eventstore.testing.streams import with_streams
from moldau.worker.user_code import sync_result

__tracebackhide__ = True

S = TypeVar("S")
C = TypeVar("C")


class DeciderScenario(Generic[C, S]):
    """It never changes, so several tests can share it."""

    def __init__(self, decider: Decider[C, S], events: Sequence[Any]) -> None:
        self._decider = decider
        self._events = [event for _, event in with_streams(events)]

    @property
    def state(self) -> S:
        """Built anew, from copies of the events, as a store would."""
        return evolve(self._decider, initial_of(self._decider)(), copy.deepcopy(self._events))

    def when(self, command: C) -> Decision[C, S]:
        return Decision(self._decider, self._events, command)

    def then_state(self, expected: S) -> Self:
        require_equal("state", [expected], [self.state], listed("given", self._events))
        return self


class Decision(Generic[C, S]):
    """The outcome of a command."""

    def __init__(self, decider: Decider[C, S], past: Sequence[Any], command: C) -> None:
        self._story = f"{listed('given', past)}\n{listed('when', [command])}"
        self._error: Exception | None = None
        self._error_expected = False
        self._events: list[Any] = []
        state = DeciderScenario(decider, past).state
        try:
            self._events = list(sync_result(decider.decide(command, state), "a decider's decide"))
        except Exception as error:  # noqa: BLE001 - a decider rejects with any exception
            self._error = error
        self._after = DeciderScenario(decider, [*past, *self._events])
        self._state = self._after.state  # a store appends no event that `evolve` fails on

    @property
    def events(self) -> list[Any]:
        """For assertions of your own, such as on generated ids."""
        self._require_accepted()
        return list(self._events)

    def then(self, *events: Any) -> Self:
        """The command led to exactly these events; to none if none is given."""
        require_equal("events", [event for _, event in with_streams(events)], self.events, self._story)
        return self

    def then_state(self, expected: S) -> Self:
        self._require_accepted()
        require_equal("state", [expected], [self._state], self._story)
        return self

    def then_raises(self, kind: type[Exception], match: str | None = None) -> Self:
        """`decide` raised this error. `match` is a regular expression that is searched in its text."""
        error = self._error
        if not isinstance(error, kind) or not re.search(match or "", str(error)):
            wanted = kind.__name__ + ("" if match is None else f" matching {match!r}")
            found = listed("decided", self._events) if error is None else f"raised {error!r}"
            raise AssertionError(f"expected {wanted}, but the command {found}\n{self._story}") from error
        self._error_expected = True
        return self

    def when(self, command: C) -> Decision[C, S]:
        """The next command. An error of this one must have been expected with `then_raises`."""
        if not self._error_expected:
            self._require_accepted()
        return self._after.when(command)

    def _require_accepted(self) -> None:
        if self._error is not None:
            raise AssertionError(f"the command raised {self._error!r}\n{self._story}") from self._error
