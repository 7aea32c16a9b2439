"""Formats the labels of the pipeline map's nodes, and estimates their widths."""

from __future__ import annotations

import math
import unicodedata

from moldau.client.pipeline.model import NodeKind
from moldau.console.rendering.filters import plain

KIND_TITLES = {
    NodeKind.SOURCE: "Source connector",
    NodeKind.TOPIC: "Topic",
    NodeKind.PROGRAM: "Stream program",
    NodeKind.PROJECTION: "Projection",
    NodeKind.SINK: "Sink connector",
    NodeKind.GROUP: "Consumer group",
    NodeKind.SERVICE: "Service",
    NodeKind.MIRROR: "Mirror",
}

WIDTH_MIN = 164
WIDTH_MAX = 292
PADDING = 26
_NARROW = frozenset("fijlrtI.,:;-/ '")
_WIDE = frozenset("mwMW@%")


def node_label(name: str) -> tuple[str, int]:
    """Return a name shortened to fit on a map node, and the node's width in pixels.

    A long name is shortened in the middle, because names often differ only in a prefix or a suffix.
    """
    text = plain(name)
    needed = sum(map(_width, text))
    if needed <= WIDTH_MAX - PADDING:
        return text, max(WIDTH_MIN, math.ceil(needed) + PADDING)
    room = (WIDTH_MAX - PADDING - _width("W")) / 2
    return f"{_start(text, room)}…{_start(text[::-1], room)[::-1]}", WIDTH_MAX


def _start(text: str, room: float) -> str:
    """Return the longest prefix of `text` that fits into `room` pixels."""
    for length, character in enumerate(text):
        room -= _width(character)
        if room < 0:
            return text[:length]
    return text


def _width(character: str) -> float:
    """Estimate a character's width in pixels. The estimate is generous, because the browser chooses the font."""
    if unicodedata.combining(character):
        return 0.0
    if character in _WIDE or unicodedata.east_asian_width(character) in "WF":
        return 14.5
    if character in _NARROW:
        return 6.2
    return 10.8 if character.isupper() else 9.6


def compact(value: float) -> str:
    """Format a number in at most five characters, such as 0.4, 12, 1.2k, 340k or 12M."""
    if 0 < value < 9.95 and value != int(value):
        return f"{max(value, 0.1):.1f}"
    for unit in ("", "k", "M", "G", "T", "P"):
        if value < 999.5:
            return f"{value:.1f}{unit}" if unit and value < 9.95 else f"{value:.0f}{unit}"
        value /= 1000
    return f"{value:.0f}E"
