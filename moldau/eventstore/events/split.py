"""The result of an upcaster that turns one stored event into any number of events."""

from __future__ import annotations

from typing import Any


class Split(list[Any]):
    """The events that an upcaster has made from one record, in order."""
