"""What users see of forgetting: the marker for personal fields, and the event that announces it."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

import msgspec

FORGOTTEN_TYPE = "moldau.forgotten"
ENVELOPE = "moldau.personal"  # the member of an event's JSON that holds its encrypted values


@dataclass(frozen=True, eq=False)  # `typing` caches annotations by equality, and would confuse the masks 0 and False
class Personal:
    """Marks a value to be encrypted: `owner: Annotated[str, Personal(mask="(forgotten)")]`.

    Readers get `mask` once the subject is forgotten. `subject` names the field that identifies whose data it is, in the
    same object or an enclosing one. By default the subject is the stream.
    """

    mask: Any
    subject: str | None = None


class Forgotten(msgspec.Struct, frozen=True, tag=FORGOTTEN_TYPE):
    """The subject's key was destroyed: delete the copies of its personal values. Every store can read this event."""

    subject: str
