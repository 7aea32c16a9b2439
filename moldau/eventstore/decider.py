"""How a stream's events make its state, and how a command is decided on it. Pure functions of the user's."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Any, Generic, TypeVar

from moldau.worker.user_code import require_sync

S = TypeVar("S")  # a state
C = TypeVar("C")  # a command


@dataclass(frozen=True)  # with slots, Python 3.11 could not make a Decider[Command, State](...)
class Decider(Generic[C, S]):
    """`initial()` is the state of a stream without events.

    `decide(command, state)` gives the events that the command leads to, none perhaps, or raises what the caller of
    `Store.handle` is to see. `evolve(state, event)` gives the state after an event.
    """

    initial: Callable[[], S]
    decide: Callable[[C, S], Iterable[Any]]
    evolve: Callable[[S, Any], S]

    def __post_init__(self) -> None:
        for name in ("initial", "decide", "evolve"):
            require_sync(getattr(self, name), f"a decider's {name}")
