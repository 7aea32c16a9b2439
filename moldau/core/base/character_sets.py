"""Sets of characters as ranges of code points. `re` has no POSIX classes, properties or operations on sets."""

from __future__ import annotations

import re
import sys
import unicodedata
from collections import defaultdict
from collections.abc import Iterable
from functools import cache
from itertools import groupby

Ranges = list[range]  # sorted, with gaps between them

_END = sys.maxunicode + 1
# The general categories of Unicode, or their first letters, and further characters.
_NAMED = {
    "alpha": ("L M", ""),
    "alnum": ("L M Nd", ""),
    "word": ("L M Nd Pc", ""),
    "upper": ("Lu", ""),
    "lower": ("Ll", ""),
    "digit": ("Nd", ""),
    "xdigit": ("", "0123456789ABCDEFabcdef"),
    "blank": ("Zs", "\t"),
    "space": ("Z", "\t\n\v\f\r\x85"),
    "cntrl": ("Cc", ""),
    "punct": ("P", "$+<=>^`|~"),
    "graph": ("L M N P S Cf Co", ""),
    "print": ("L M N P S Z Cf Co", ""),
    "ascii": ("", "".join(map(chr, range(128)))),
}


def of_characters(characters: Iterable[str]) -> Ranges:
    return union(range(ord(character), ord(character) + 1) for character in characters)


def union(ranges: Iterable[range]) -> Ranges:
    merged: Ranges = []
    for part in sorted(ranges, key=lambda part: part.start):
        if merged and part.start <= merged[-1].stop:
            merged[-1] = range(merged[-1].start, max(merged[-1].stop, part.stop))
        else:
            merged.append(part)
    return merged


def complement(ranges: Ranges) -> Ranges:
    starts, stops = [0, *(part.stop for part in ranges)], [*(part.start for part in ranges), _END]
    return list(filter(None, map(range, starts, stops)))


def intersection(left: Ranges, right: Ranges) -> Ranges:
    return complement(union([*complement(left), *complement(right)]))


def posix_class(name: str) -> Ranges:
    """The set of `[:name:]` or `[:^name:]`, in all of Unicode. Raises ValueError."""
    if name.startswith("^"):
        return complement(posix_class(name[1:]))
    if name not in _NAMED:
        raise ValueError(f"unknown class [:{name}:]; use one of {', '.join(_NAMED)}")
    categories, characters = _NAMED[name]
    return union([*of_characters(characters), *(part for each in categories.split() for part in _category(each))])


def unicode_property(name: str) -> Ranges:
    r"""The set of `\p{name}`, for the name of a POSIX class or a general category. Raises ValueError."""
    if name.lower() in _NAMED and name.lower() != "punct":
        return posix_class(name.lower())
    if ranges := _category("P" if name.lower() == "punct" else name.capitalize()):
        return ranges
    raise ValueError(rf"\p{{{name}}} is not supported; use a class such as \p{{Alpha}} or \p{{Lu}}, or a range")


def members(ranges: Ranges) -> str:
    """The set as the inside of a class of `re`."""
    return "".join(_escaped(part[0]) + (f"-{_escaped(part[-1])}" if len(part) > 1 else "") for part in ranges)


def _escaped(code: int) -> str:
    return re.escape(chr(code)) if chr(code).isprintable() else f"\\U{code:08x}"


def _category(name: str) -> Ranges:
    return union(part for own, parts in _categories().items() if name in (own, own[0]) for part in parts)


@cache
def _categories() -> dict[str, Ranges]:
    categories, start = defaultdict(list), 0
    for name, same in groupby(map(unicodedata.category, map(chr, range(_END)))):
        stop = start + len(list(same))
        categories[name].append(range(start, stop))
        start = stop
    return categories
