"""The decider pattern: the user's pure functions that decide commands and fold events into state."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import Any, Generic, TypeVar

from moldau.eventstore.states.snapshots import Snapshots
from moldau.worker.user_code import require_sync

S = TypeVar("S")  # a state
C = TypeVar("C")  # a command


@dataclass(frozen=True)  # no slots: Python 3.11 could not instantiate Decider[Command, State](...)
class Decider(Generic[C, S]):
    """`initial()` returns the state of an empty stream.

    `decide(command, state)` returns zero or more events, or raises an error for the caller of `Store.handle`.
    `evolve(state, event)` returns the state after an event. `snapshots` makes loads of long streams faster.
    """

    initial: Callable[[], S]
    decide: Callable[[C, S], Iterable[Any]]
    evolve: Callable[[S, Any], S]
    snapshots: Snapshots | None = field(default=None, kw_only=True)

    def __post_init__(self) -> None:
        for name in ("initial", "decide", "evolve"):
            require_sync(getattr(self, name), f"a decider's {name}")
        if not isinstance(self.snapshots, Snapshots | None):
            raise TypeError("snapshots must be like Snapshots('account', Account, every=100)")
