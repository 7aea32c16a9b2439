"""Parses access logs in the combined format quickly, a whole batch at a time.

One regular expression matches the batch, and the values are converted column by column. Unusual lines are left to
`WebLogParser`. Both must give the same results.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import lru_cache
from itertools import compress, repeat
from typing import Any

import msgspec

from moldau.connect.parsing.severity import severity_of_status
from moldau.connect.parsing.timestamps import TimestampParser
from moldau.connect.records import Texts

# A character class such as `[^"]`, which excludes one character, is several times faster than other classes. But it
# also matches line feeds, so the matches are counted to detect one that spans lines. Unusual lines match the last
# alternative, which has no groups.
_LINE = re.compile(
    r"(?:([0-9a-f.:]+) - ([\w.@-]+) \[([^\]]{26})\] "
    r'"(([A-Z]+) ([^ ]+) (HTTP/[0-9.]+))" ([1-5][0-9][0-9]) ([0-9]{1,18}|-) "([^"]*)" "([^"]*)"'
    r"(?:\n| (.*[!-~])\n)|.*\n)",
    re.ASCII,
)
_TIME = re.compile(r"(\d\d/\w{3}/\d{4}):(\d\d:\d\d):(\d\d) ([+-]\d{4})")
_COMMON = ("timestamp", "severity", "message")
_FIELDS = ("client", "user", "method", "path", "protocol", "status", "size", "referrer", "agent", "rest")
_TAKEN = frozenset((*_COMMON, *_FIELDS))
_STATUSES = {str(status): status for status in range(100, 600)}
_SEVERITIES = {status: severity_of_status(status) for status in _STATUSES}
_NULL = {"-": None}
_ZERO = {"-": "0"}
_ABSENT = {None: msgspec.UNSET}
_ORDINARY_NAME = re.compile(r"[\w.@-]+")


class AccessBatches:
    """Parses batches of access log lines in the combined format."""

    def __init__(self, times: TimestampParser) -> None:
        self._time = times.of

    def convert(
        self, texts: Sequence[str], own: Mapping[str, Any], finish: Callable[[Iterable[Any]], list[Any]]
    ) -> tuple[list[Any], Sequence[int]]:
        """Parse the ordinary access log lines in a batch into structs, with the fields of `own` added.

        Return `finish(structs)`, and the indexes of the lines that the caller must parse individually.
        """
        kind = _struct(tuple(own))
        columns = None if kind is None else _columns(texts)
        if kind is None or columns is None:
            return [], range(len(texts))
        times = {text: self._timestamp(text or "") for text in set(columns[2])}
        others = []
        if None in times.values() or '"' in "".join(columns[5]):
            usual = [
                times[time] is not None and '"' not in path for time, path in zip(columns[2], columns[5], strict=True)
            ]
            others = [index for index, is_usual in enumerate(usual) if not is_usual]
            columns = [list(compress(column, usual)) for column in columns]
        client, user, time, request, method, path, protocol, status, size, referrer, agent, rest = columns
        structs = map(
            kind,
            map(times.__getitem__, time),
            map(_SEVERITIES.__getitem__, status),
            request,
            *map(repeat, own.values()),
            client,
            _replaced(user, _NULL),
            method,
            path,
            protocol,
            map(_STATUSES.__getitem__, status),
            map(int, _replaced(size, _ZERO)),
            _replaced(referrer, _NULL),
            _replaced(agent, _NULL),
            _replaced(rest, _ABSENT),
        )
        return finish(structs), others

    def _timestamp(self, text: str) -> int | None:
        match = _TIME.fullmatch(text)
        return None if match is None else self._time(match[1], match[2], match[3], None, match[4])


def _columns(texts: Sequence[str]) -> list[list[Any]] | None:
    """Match access log lines, and return one list per regex group with its value in each line.

    Return None if any text has several lines.
    """
    # This extra join is several times faster than counting the line feeds in `whole`, which is built below.
    if b"\n" in b"".join(texts.utf8) if isinstance(texts, Texts) else "\n" in "".join(texts):
        return None
    whole = b"\n".join([*texts.utf8, b""]).decode() if isinstance(texts, Texts) else "\n".join([*texts, ""])
    if "\x1b" in whole or ("\\" in whole and '\\"' in whole):
        whole = "\n".join(["" if "\x1b" in line or '\\"' in line else line for line in whole.split("\n")])
    # `split` is used because `findall` builds a tuple for each line. An empty string precedes each match's groups.
    groups = _LINE.split(whole)
    width = _LINE.groups + 1
    if len(groups) // width != len(texts):
        groups = [group for line in whole.split("\n")[:-1] for group in _LINE.split(f"{line}\n")[:width]]
    return [groups[index::width] for index in range(1, width)]


def _replaced(column: Sequence[Any], replacements: Mapping[Any, Any]) -> Iterable[Any]:
    """Return a column's values with one value replaced. `replacements` has a single entry: {old: new}.

    Often all or none of the values are replaced. Counting detects that faster than a dict lookup for each value.
    """
    ((old, new),) = replacements.items()
    count = column.count(old)
    if not count:
        return column
    return repeat(new) if count == len(column) else map(replacements.get, column, column)


@lru_cache(64)
def _struct(own: tuple[str, ...]) -> type[msgspec.Struct] | None:
    """Return a struct class for access log records with some extra fields.

    `own` has the names of the extra fields. Return None if there are too many, or if a name conflicts or is unusual.
    """
    if len(own) > 20 or not _TAKEN.isdisjoint(own) or not all(map(_ORDINARY_NAME.fullmatch, own)):
        return None
    names = {f"field_{index}": name for index, name in enumerate((*_COMMON, *own, *_FIELDS))}
    return msgspec.defstruct("Access", [(name, Any) for name in names], rename=names, gc=False)
