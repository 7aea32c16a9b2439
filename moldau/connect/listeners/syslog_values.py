"""Turns syslog messages into record values.

If all messages of a batch have the same usual form, one regular expression finds their fields, and the values are built
column by column without a Python loop. Any other batch goes through the shared parser, with the same result.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import cache
from itertools import repeat
from operator import add
from typing import Any

import msgspec

from moldau.connect.parsing.failures import raised_by_failure, shows_failure
from moldau.connect.parsing.parsed_line import ParsedLine
from moldau.connect.parsing.severity import INFO, severity_of_priority
from moldau.connect.parsing.syslog import TAG, SyslogParser
from moldau.connect.parsing.timestamps import TimestampParser
from moldau.connect.parsing.values import ValueParser

_PRIORITY = re.compile(r"<([0-9]{1,3})>")
_PRIORITY_MAX = 191
_SEVERITIES = {str(each): severity_of_priority(each) for each in range(_PRIORITY_MAX + 1)}
_FACILITIES = {str(each): each >> 3 for each in range(_PRIORITY_MAX + 1)}
_MILLISECONDS = {None: 0} | {
    f"{each:0{digits}}": each * 10 ** (3 - digits) for digits in (1, 2, 3) for each in range(10**digits)
}
_NIL: dict[str, Any] = {"-": None}

# Groups: priority, time to the second, milliseconds and zone if it is ISO, the header's fields, message.
_ISO = r"(2[0-9-]{9}T[0-9:]{8})(?:\.([0-9]{1,3}+)[0-9]*+)?(Z|[+-][0-9:]{5})"
_TAG = rf" ([!-~]++) {TAG}(?:\[([0-9]++)\])?: ?+(.*+)"
_RFC_3164 = re.compile(rf"\n<([0-9]++)>([A-Z][a-z][a-z] [ 0-9][0-9] [0-9:]{{8}}){_TAG}")
_RFC_3164_ISO = re.compile(rf"\n<([0-9]++)>{_ISO}{_TAG}")
_RFC_5424 = re.compile(rf"\n<([0-9]++)>1 {_ISO} ([!-~]++) ([!-~]++) ([!-~]++) ([!-~]++) - \ufeff?+(.*+)")

_ENCODE = msgspec.json.Encoder().encode


class SyslogValues:
    """`parser` parses the text after the header, if `has_parser`. `own` are the listener's fields."""

    def __init__(self, times: TimestampParser, parser: ValueParser, has_parser: bool, counts: Counter[str]) -> None:
        self._times = times
        self._syslog = SyslogParser(times)
        self._parser = parser
        self._has_parser = has_parser
        self._counts = counts

    def values(self, messages: Sequence[bytes], own: Mapping[str, Any], received_ms: int) -> list[dict[str, Any]]:
        if (rows := self.rows(messages, own)) is not None:
            return list(map(msgspec.structs.asdict, rows))
        return [self.value(each, own, received_ms) for each in messages]

    def encoded(self, messages: Sequence[bytes], own: Mapping[str, Any], received_ms: int) -> list[bytes]:
        """The JSON of `values`."""
        if (rows := self.rows(messages, own)) is not None:
            return list(map(_ENCODE, rows))
        return [_ENCODE(self.value(each, own, received_ms)) for each in messages]

    def value(self, message: bytes, own: Mapping[str, Any], received_ms: int) -> dict[str, Any]:
        text = message.decode(errors="backslashreplace")
        self._times.repeated_hours.line = own, received_ms, None
        header = self._syslog.parse(text) or self._without_header(text)
        fields = {**own, **header.fields}
        return self._parser.value(header.message, fields, received_ms, header.timestamp, header.severity)

    def rows(self, messages: Sequence[bytes], own: Mapping[str, Any]) -> Iterable[msgspec.Struct] | None:
        """The fast path. None unless it applies to all messages."""
        if self._has_parser:
            return None
        text = b"\n".join((b"", *messages)).decode(errors="backslashreplace")
        form = next((each for each in (_RFC_3164, _RFC_5424, _RFC_3164_ISO) if each.match(text)), None)
        if form is None:
            return None
        parts, step = form.split(text), form.groups + 1  # faster than `findall`, which makes a tuple per match
        unmatched, priorities, moments, *header, texts = (parts[each::step] for each in range(step))
        if any(unmatched) or len(texts) != len(messages):
            return None
        fractions: list[str] = []
        if form is not _RFC_3164:
            fractions, zones, *header = header
            moments = list(map(add, moments, zones))
        repeated = self._times.repeated_hours
        repeated.line, repeated.count = None, 0  # such times need the order of the messages
        times: dict[str, Any] = {each: self._times.read(each) for each in set(moments)}
        if repeated.count or None in times.values() or not _SEVERITIES.keys() >= set(priorities):
            return None
        timestamps: Iterable[int] = map(times.__getitem__, moments)
        if fractions:
            timestamps = map(add, timestamps, map(_MILLISECONDS.__getitem__, fractions))
        if form is _RFC_5424:
            fields: dict[str, Iterable[Any]] = {
                name: map(_NIL.get, column, column)
                for name, column in zip(("host", "app", "pid", "msgid"), header, strict=True)
            }
        else:
            hosts, apps, pids = header
            if not all(map(self._is_host, set(hosts))):
                return None
            fields = {"host": hosts, "app": apps, "pid": pids}
        severities = map(_SEVERITIES.__getitem__, priorities)
        if shows_failure("\n".join(texts), INFO):  # no other severity of a priority is raised by more texts
            severities = map(raised_by_failure, severities, texts, repeat(own))
        return map(
            _row_class((*own, *fields)),
            timestamps,
            severities,
            texts,
            *map(repeat, own.values()),
            *fields.values(),
            map(_FACILITIES.__getitem__, priorities),
        )

    def _is_host(self, word: str) -> bool:
        """The word after the time may also be a tag, a year or a zone."""
        found = self._syslog.parse(f"<13>Jan  1 00:00:00 {word} app: text")
        return found is not None and found.fields["host"] == word

    def _without_header(self, text: str) -> ParsedLine:
        """Many libraries send only a priority, which RFC 3164 allows."""
        self._counts["messages_without_header"] += 1
        found = _PRIORITY.match(text)
        if found is None or (priority := int(found[1])) > _PRIORITY_MAX:
            return ParsedLine(None, None, text, {})
        return ParsedLine(None, severity_of_priority(priority), text[found.end() :], {"facility": priority >> 3})


@cache
def _row_class(fields: tuple[str, ...]) -> Callable[..., msgspec.Struct]:
    return msgspec.defstruct("Row", ["timestamp", "severity", "message", *fields, "facility"], gc=False)
