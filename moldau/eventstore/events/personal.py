"""Defines the marker for personal fields, and the event that announces that a person's data was erased."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

import msgspec

FORGOTTEN_TYPE = "moldau.forgotten"
ENVELOPE = "moldau.personal"  # the member of an event's JSON that holds its encrypted values


# Markers compare by identity. Otherwise the cache of `typing` would confuse two markers with the masks 0 and False.
@dataclass(frozen=True, eq=False)
class Personal:
    """Marks a field of an event as personal data, which is encrypted and can be erased with `Store.forget`.

    Use it with `typing.Annotated`. The store needs `keys`. A value of None is not encrypted.

    Attributes:
        mask: The value that readers get after the subject is forgotten. It must fit the field's type.
        subject: The name of the field that says whose data this is, in the same object or an enclosing one. By default,
            the subject is the name of the stream. Subjects are not encrypted.

    Example:
        >>> from typing import Annotated
        >>> class Opened(msgspec.Struct, frozen=True, tag="opened"):
        ...     owner: Annotated[str, Personal(mask="(forgotten)")]
        >>> with SyncStore("accounts", events=[Opened], keys="sqlite://", log=MemoryLog()) as store:
        ...     appended = store.append("acc-1", [Opened("Ann")])
        ...     store.forget("acc-1")
        ...     print([recorded.event for recorded in store.read("acc-1")])
        [Opened(owner='(forgotten)')]
    """

    mask: Any
    subject: str | None = None


class Forgotten(msgspec.Struct, frozen=True, tag=FORGOTTEN_TYPE):
    """The event that `Store.forget` appends after it has destroyed a subject's key.

    Handle it in projections and subscriptions, to delete your own copies of the subject's personal values. You do not
    need to list this class in `events`.

    Attributes:
        subject: The subject that was forgotten.
    """

    subject: str
