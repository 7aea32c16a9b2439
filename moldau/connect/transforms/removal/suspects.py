"""Finds the few log records in a batch whose JSON may repeat a removed field's value, for example in `message`.

For all other records, it is enough to remove the field, which is many times faster. The search must find every record
in which the class `Copies` would mask a value.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from itertools import compress, count, repeat
from operator import contains

from moldau.connect.transforms.removal.pieces import SHORTEST_PIECE

# A row with any of these bytes needs the full search: an escape can hide any character, and a quote can begin a
# name-value pair.
_SIGNS = (b"\\", b"%", b"'", b"`", b"&quot;")
_ABSENT = b"\xff"  # a search text that never matches, because JSON cannot contain this byte


def suspect_rows(contents: Sequence[bytes], columns: Iterable[Sequence[bytes]], names: Collection[str]) -> set[int]:
    """Return the indexes of the JSON rows in which a removed field's value may occur a second time.

    `columns` holds, for each removed field, the bytes to search for in each row. `names` are the field names to look
    for in `name=value` pairs.
    """
    # Always include the first row. It may continue a split line from the previous batch, and fully processing one row
    # lets the transform log its warnings.
    suspects = {0}
    batch = b"".join(contents)
    for sign in _SIGNS:
        if sign[0] in batch:
            suspects.update(indexes(map(contains, contents, repeat(sign))))
    if b"=" in batch:
        with_pairs = indexes(map(contains, contents, repeat(ord("="))))
        signs = [name.encode(errors="replace") for name in names]
        suspects.update(index for index in with_pairs if _names_pair(contents[index], signs))
    if max(map(len, contents)) >= SHORTEST_PIECE:
        long_rows = list(indexes(len(content) >= SHORTEST_PIECE for content in contents))
        suspects.update(long_rows, (index + 1 for index in long_rows if index + 1 < len(contents)))
    for texts in columns:
        suspects.update(indexes(map((1).__lt__, map(bytes.count, contents, texts))))
        if b"+" in batch and b" " in b"".join(texts):  # also search with + for spaces, as in a URL's query
            in_query = (text.replace(b" ", b"+") if b" " in text else _ABSENT for text in texts)
            suspects.update(indexes(map(contains, contents, in_query)))
    return suspects


def searched_texts(values: Sequence[bytes]) -> list[bytes]:
    """Return the bytes to search for, to find each JSON value inside other text. Return [] if all values are null."""
    return [] if values.count(b"null") == len(values) else list(map(_searched_text, values))


def indexes(flags: Iterable[object]) -> Iterable[int]:
    return compress(count(), flags)


def _names_pair(content: bytes, names: Sequence[bytes]) -> bool:
    """Return whether any of the names occurs before an equals sign in a JSON string."""
    texts = b" ".join(before.rpartition(b'"')[2] for before in content.split(b"=")[:-1])
    return any(map(texts.__contains__, names))


def _searched_text(value: bytes) -> bytes:
    """Return the bytes to search for, to find a JSON value inside other text."""
    if value.startswith(b'"'):
        return value[1:-1]
    if value.startswith((b"[", b"{")):
        return b""  # matches anything, so a row with a removed list or object is always searched fully
    if value == b"null":
        return _ABSENT
    return value.rstrip(b"0").rstrip(b".") if b"." in value else value
