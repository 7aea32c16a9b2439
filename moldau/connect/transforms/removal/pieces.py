"""Finds secrets and named values that span two records, so that both halves are masked.

A source connector splits a very long line into several records, called pieces. Pieces are not marked as such, and must
be recognized in a sink's transforms too. Only two things are known: they are consecutive records with the same key, and
all but the last are long.

The end of each long text is therefore remembered, and searched again together with the next text. A task that starts in
the middle of a split line does not know the line's beginning.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Hashable, Iterable

from moldau.connect.transforms.base import Record
from moldau.connect.transforms.removal.assignments import Span, abridged

# Used to recognize a record whose line may continue in the next record. Every piece of a split line, except the last,
# has at least this many characters. This holds because record.max.bytes is at least 8192 and lines are split in halves.
SHORTEST_PIECE = 1024
_SHORTEST_WITHOUT_BOUNDARY = 3500
_BOUNDARIES = " \n\t,<>/"
# A value may continue in the next record. This many characters before the value are remembered too, so that its name
# can still be found.
_CONTEXT = 160
_MOST_STREAMS = 4096
_KEY_BEGINS = re.compile(r"-----BEGIN [A-Z ]{0,20}PRIVATE KEY")
_KEY_CONTINUES = re.compile(r"\s*+(?:[A-Za-z0-9+/=]*+\s*+\Z|-----END |Proc-Type: |DEK-Info: )")


class SplitLines:
    """Remembers how each long text ended, because the next record of the same file or sender may continue it."""

    def __init__(self, *, follows_keys: bool = False) -> None:
        """Start with no remembered text.

        `follows_keys` also tracks a PEM private key that is logged line by line, in short records.
        """
        self.endings: dict[Hashable, str] = {}
        self._follows_keys = follows_keys

    def is_open(self, record: Record) -> bool:
        """Return whether the record may continue the previous one."""
        return bool(self.endings) and _stream(record) in self.endings

    def continued(self, record: Record, text: str, find: Callable[[str], Iterable[Span]]) -> list[Span]:
        """Return the spans of `text` that continue a match from the previous record of a split line.

        `find` is run on the end of the previous text followed by `text`. The end of `text` is remembered for the next
        call.
        """
        before = self.endings.pop(_stream(record), "") if self.endings else ""
        if len(text) < SHORTEST_PIECE and self._is_in_key(before) and not _KEY_CONTINUES.match(text):
            before = ""
        whole = before + text
        is_piece = len(text) >= SHORTEST_PIECE and (text[-1] in _BOUNDARIES or len(text) >= _SHORTEST_WITHOUT_BOUNDARY)
        if not (before or is_piece or self._is_in_key(whole)):
            return []
        spans = list(find(whole))
        unfinished = min((start for start, end in spans if end == len(whole)), default=None)
        if is_piece or (unfinished is not None and self._is_in_key(whole)):
            start = len(whole) if unfinished is None else unfinished
            if len(self.endings) >= _MOST_STREAMS:
                del self.endings[next(iter(self.endings))]
            self.endings[_stream(record)] = whole[max(0, start - _CONTEXT) : start] + abridged(whole[start:])
        cut = len(before)
        standalone = {(start + cut, end + cut) for start, end in find(text)} if cut else set(spans)
        return [
            (max(0, start - cut), end - cut) for start, end in spans if cut < end and (start, end) not in standalone
        ]

    def _is_in_key(self, text: str) -> bool:
        """Return whether the text ends inside a PEM private key. Without `follows_keys`, return False."""
        start = text.rfind("-----BEGIN ") if self._follows_keys else -1
        return start >= 0 and _KEY_BEGINS.match(text, start) is not None and text.find("-----END ", start) < 0


def _stream(record: Record) -> Hashable:
    """Return a key that identifies the file or sender of a record."""
    return record.topic, record.partition, hash(repr(record.key))
