"""What the handlers of a process manager work with. It only collects what they decide. Pure."""

from __future__ import annotations

from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import Any, Generic, NamedTuple, TypeVar
from uuid import UUID

from moldau.eventstore.decider import Decider
from moldau.eventstore.writing.arguments import writable_stream

S = TypeVar("S")
C = TypeVar("C")


class Sent(NamedTuple):
    """A command for a stream. `to` is the topic of another store, or None."""

    decider: Decider[Any, Any]
    stream: str
    command: Any
    to: str | None = None


class Rejection(NamedTuple):
    """A command whose `decide` raised. `error` is the exception's class name.

    `message` is its text; empty if one of the stores has `keys`, because it is stored and may quote personal values.
    """

    command: Any
    stream: str
    error: str
    message: str = ""


@dataclass
class Process(Generic[S]):
    """One process. A handler changes or replaces `state`. `now` stays the same if a step has to be repeated."""

    id: str
    state: S
    now: datetime
    timeouts: dict[str, datetime] = field(default_factory=dict)
    commands: list[Sent] = field(default_factory=list)
    finished: bool = False

    def send(self, decider: Decider[C, Any], stream: str | UUID, command: C, *, to: str | None = None) -> None:
        """Have a command handled, after the earlier ones. `to`: the topic of one of the manager's `targets`."""
        if not isinstance(decider, Decider):
            raise TypeError(f"send takes a decider, a stream and a command; got {type(decider).__name__} first")
        self.commands.append(Sent(decider, writable_stream(stream), command, to))

    def set_timeout(self, name: str, when: timedelta | datetime) -> None:
        """Have the `on_timeout(name)` handler called once, at or after `when`. Replaces a timeout of that name."""
        if isinstance(when, timedelta):
            when = self.now + when
        if not isinstance(when, datetime) or when.utcoffset() is None:
            raise TypeError("set_timeout needs a timedelta, or a datetime with a time zone")
        self.timeouts[name] = when

    def cancel_timeout(self, name: str) -> None:
        """Does nothing if it is not set."""
        self.timeouts.pop(name, None)

    def finish(self) -> None:
        """End the process once this step's commands are handled. Its timeouts and later events are dropped."""
        self.finished = True
        self.timeouts.clear()
