"""The snapshot settings of a decider."""

from __future__ import annotations

from dataclasses import KW_ONLY, dataclass, field
from typing import Any

from moldau.eventstore.states.state_codec import StateCodec


@dataclass(frozen=True, eq=False)
class Snapshots:
    """The settings for storing a decider's states, so that a load reads only the events after the last snapshot.

    Pass it to `Decider` as `snapshots`. Snapshots are written in the background to the topic TOPIC-snapshots. A failure
    to read or write one is logged, and never fails a command.

    Attributes:
        name: A name for the decider's `initial` and `evolve`. Deciders that build different states need different
            names.
        state: The type of the state: a struct, a dataclass, a pydantic model, or a standard type such as
            `dict[str, int]`.
        every: The number of new events in a stream after which the next snapshot is written.
        version: A number that you must increase when `initial`, `evolve` or an upcaster gives past events another
            meaning. The store cannot detect that. Snapshots of other versions are ignored.
        timeout: The number of seconds that a load waits for a snapshot, before it reads all events instead.

    Raises:
        ValueError: The name is empty, or `every` or `timeout` is not positive.
        TypeError: The state's type cannot be stored as JSON.

    Example:
        >>> accounts = Decider(lambda: 0, decide, evolve, snapshots=Snapshots("balance", int, every=500))
    """

    name: str
    state: Any
    _: KW_ONLY
    every: int = 100
    version: int = 1
    timeout: float = 5.0
    _codec: StateCodec = field(init=False, repr=False)

    def __post_init__(self) -> None:
        if not isinstance(self.name, str) or not self.name:
            raise ValueError("Snapshots needs a name first, such as Snapshots('account', Account)")
        if self.every < 1:
            raise ValueError("`every` must be at least 1")
        if not self.timeout > 0:
            raise ValueError("timeout must be more than 0 seconds")
        try:
            object.__setattr__(self, "_codec", StateCodec(self.state))
        except (TypeError, NameError) as error:
            raise TypeError(f"snapshots {self.name!r}: the state's type cannot be stored: {error}") from None
