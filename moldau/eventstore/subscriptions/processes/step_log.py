"""The stored steps of processes: the stream `NAME/TOPIC_ID/process/ID` in the topic `TOPIC-processes`.

A step handles one event or timeout. Its last record is `done`, holds the state after it, and is appended with an id
derived from its trigger, by which a repeated delivery is recognized. A step with commands or new timeouts first
appends a record that is not `done`, and another for each rejection. Those hold the state before it.
"""

from __future__ import annotations

import hashlib
from datetime import datetime

import msgspec

from moldau.eventstore.errors import StoreError
from moldau.eventstore.logs.log import EncodedEvent, StoredEvent

PROCESSES_SUFFIX = "processes"
STEP_TYPE = "moldau.step"


class Trigger(msgspec.Struct, frozen=True, omit_defaults=True):
    """The event at `version` of `stream`, or the `timeout` that step number `version` has set."""

    version: int
    stream: str = ""
    timeout: str = ""

    @property
    def id(self) -> str:
        return digest(self.version, self.stream, self.timeout)


class Timeout(msgspec.Struct, frozen=True):
    due: datetime
    step: int
    correlation_id: str


class Step(msgspec.Struct, frozen=True, omit_defaults=True):
    """`rejections`: the error's name and message, by command id. A `discarded` step has changed no state.

    The state is in `state`, or in `sealed` if personal values went into it. Without either, it is the initial state
    before step 1, and otherwise has to be rebuilt from the triggers. It is also rebuilt if `markers`, a digest of the
    personal fields of the handled event types, has changed: it may hold values that are masked now.
    """

    number: int
    trigger: Trigger
    now: datetime
    done: bool = False
    discarded: bool = False
    rejections: dict[str, tuple[str, str]] = {}
    state: str = ""
    sealed: bytes = b""
    timeouts: dict[str, Timeout] = {}
    finished: bool = False
    markers: str = ""


def encode_step(step: Step) -> EncodedEvent:
    return EncodedEvent(STEP_TYPE, msgspec.json.encode(step))


def decode_step(stored: StoredEvent) -> Step:
    try:
        return msgspec.json.decode(stored.data, type=Step)
    except msgspec.MsgspecError as error:
        raise StoreError(f"version {stored.version} of {stored.stream!r} is not a process's step: {error}") from None


def digest(*parts: object) -> str:
    """An id that depends only on `parts`."""
    return hashlib.sha256(msgspec.json.encode(parts)).hexdigest()[:32]
