"""Represents sets of characters as ranges of code points, for translating regular expressions.

Python's `re` has no POSIX classes, Unicode properties or set operations, so they are computed here.
"""

from __future__ import annotations

import re
import sys
import unicodedata
from collections import defaultdict
from collections.abc import Iterable
from functools import cache
from itertools import groupby

Ranges = list[range]  # The ranges are sorted, and neither overlap nor touch.

_END = sys.maxunicode + 1
# For each POSIX class: its Unicode general categories (or their first letters), and any additional characters.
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
    """Return the ranges of all code points that are not in `ranges`."""
    starts = [0, *(part.stop for part in ranges)]
    stops = [*(part.start for part in ranges), _END]
    return list(filter(None, map(range, starts, stops)))


def intersection(left: Ranges, right: Ranges) -> Ranges:
    return complement(union([*complement(left), *complement(right)]))


def posix_class(name: str) -> Ranges:
    """Return the Unicode characters that `[:name:]` or `[:^name:]` matches. Raise ValueError for an unknown name."""
    if name.startswith("^"):
        return complement(posix_class(name[1:]))
    if name not in _NAMED:
        raise ValueError(f"unknown class [:{name}:]; use one of {', '.join(_NAMED)}")
    categories, characters = _NAMED[name]
    return union([*of_characters(characters), *(part for code in categories.split() for part in _category(code))])


def unicode_property(name: str) -> Ranges:
    r"""Return the characters that `\p{name}` matches.

    Raise ValueError if `name` is neither a POSIX class nor a Unicode general category.
    """
    if name.lower() in _NAMED and name.lower() != "punct":
        return posix_class(name.lower())
    if ranges := _category("P" if name.lower() == "punct" else name.capitalize()):
        return ranges
    raise ValueError(rf"\p{{{name}}} is not supported; use a class such as \p{{Alpha}} or \p{{Lu}}, or a range")


def members(ranges: Ranges) -> str:
    """Format the ranges as the text between the brackets of a regular expression's character class."""
    return "".join(_escaped(part[0]) + (f"-{_escaped(part[-1])}" if len(part) > 1 else "") for part in ranges)


def _escaped(code: int) -> str:
    return re.escape(chr(code)) if chr(code).isprintable() else f"\\U{code:08x}"


def _category(name: str) -> Ranges:
    """Return the characters of a Unicode category such as `Lu`, or of a group of categories such as `L`."""
    return union(part for code, parts in _categories().items() if name in (code, code[0]) for part in parts)


@cache
def _categories() -> dict[str, Ranges]:
    """Return the code point ranges of every Unicode general category."""
    categories = defaultdict(list)
    start = 0
    for name, same in groupby(map(unicodedata.category, map(chr, range(_END)))):
        stop = start + len(list(same))
        categories[name].append(range(start, stop))
        start = stop
    return categories
