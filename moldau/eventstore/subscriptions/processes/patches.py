"""Creates and applies patches between two JSON texts.

A patch is a JSON array. A string in it is new text, and a pair `[START, STOP]` copies characters of the old text.
"""

from __future__ import annotations

import re
from bisect import bisect_left
from itertools import accumulate

import msgspec

_TOKEN = re.compile(r"[^,]{1,64},?|,")  # Splits JSON at commas, into pieces of at most 65 characters.
_COPY_CHARS_MIN = 16
_DECODER = msgspec.json.Decoder(list[str | tuple[int, int]])


def make_patch(old: str, new: str) -> str:
    """Return a patch that turns `old` into `new`: a JSON array of new text and ranges to copy from `old`."""
    source, target = _TOKEN.findall(old), _TOKEN.findall(new)
    starts = [0, *accumulate(map(len, source))]
    places: dict[str, list[int]] = {}
    for index, token in enumerate(source):
        places.setdefault(token, []).append(index)
    patch: list[str | tuple[int, int]] = []
    text: list[str] = []
    done = copied = 0
    while done < len(target):
        if (candidates := places.get(target[done])) is None:
            text.append(target[done])
            done += 1
            continue
        first = stop = candidates[bisect_left(candidates, copied) % len(candidates)]
        while done < len(target) and stop < len(source) and source[stop] == target[done]:
            done = done + 1
            stop = stop + 1
        if starts[stop] - starts[first] < _COPY_CHARS_MIN:
            text += source[first:stop]
        else:
            patch += "".join(text), (starts[first], starts[stop])
            text = []
            copied = stop
    return msgspec.json.encode([piece for piece in (*patch, "".join(text)) if piece]).decode()


def apply_patch(old: str, patch: str) -> str:
    return "".join(piece if isinstance(piece, str) else old[piece[0] : piece[1]] for piece in _DECODER.decode(patch))
