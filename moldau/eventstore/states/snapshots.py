"""The snapshot settings of a decider."""

from __future__ import annotations

from dataclasses import KW_ONLY, dataclass, field
from typing import Any

from moldau.eventstore.states.state_codec import StateCodec


@dataclass(frozen=True, eq=False)
class Snapshots:
    """Stores a decider's state, of type `state`, after `every` new events of a stream.

    `name` identifies the decider's `initial` and `evolve` among those of a store. Raise `version` when they, or an
    upcaster, change what past events lead to. `timeout`: how many seconds a load waits for a snapshot.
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
            raise ValueError("every must be at least 1")
        if not self.timeout > 0:
            raise ValueError("timeout must be more than 0 seconds")
        try:
            object.__setattr__(self, "_codec", StateCodec(self.state))
        except (TypeError, NameError) as error:
            raise TypeError(f"snapshots {self.name!r}: the state's type cannot be stored: {error}") from None
