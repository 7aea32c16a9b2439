"""The parsers that need no settings: JSON lines, logfmt, the formats of common programs, and `auto`."""

from __future__ import annotations

import json
import math
import re
from collections.abc import Mapping
from typing import Any

import msgspec

from moldau.connect.parsing.common_fields import CommonFields
from moldau.connect.parsing.layouts import LayoutParser, after_time
from moldau.connect.parsing.parsed_line import LineParser, ParsedLine
from moldau.connect.parsing.severity import severity_of_level, without_colours
from moldau.connect.parsing.syslog import SyslogParser
from moldau.connect.parsing.timestamps import CTIME, ISO, TimestampParser
from moldau.connect.parsing.web_logs import WebLogParser

_PAIR = re.compile(r'([^\s="]+)(?:=("(?:[^"\\]++|\\.)*"|\S*))?')
_ESCAPED = re.compile(r"\\.", re.DOTALL)
_IS_LOGFMT = re.compile(r"\s*[\w.@/-]+=")
_TIMED = re.compile(rf"\[?(?:{ISO}|{CTIME.replace('?P<', '?P<c_')})\]?(?:[\s,|:]++|-(?!\w))*(?P<message>.*)", re.DOTALL)

_LONGEST_PREFIX = 256
_DEPTH_MAX = 128  # transforms and converters recurse, and Python's limit would fail their task at each restart

NAMES = ("auto", "json", "logfmt", "nginx", "apache", "syslog")


class LineParsers:
    """These parsers, for one time zone."""

    def __init__(self, times: TimestampParser, common: CommonFields | None = None) -> None:
        self._times = times
        self._named = (common or CommonFields(times)).extract
        self._web = WebLogParser(times)
        self._syslog = SyslogParser(times)
        self._layouts = LayoutParser(times)

    def get(self, name: str) -> LineParser:
        """The parser with one of NAMES."""
        parsers: Mapping[str, LineParser] = {
            "auto": self._auto,
            "json": self._json,
            "logfmt": self._logfmt,
            "nginx": self._web.nginx,
            "apache": self._web.apache,
            "syslog": self._syslog.parse,
        }
        parse = parsers[name]
        return lambda line: parse(without_colours(line) if "\x1b" in line else line)

    def _auto(self, line: str) -> ParsedLine | None:
        """The first format that matches."""
        if line.startswith("{"):
            return self._json(line)
        if _IS_LOGFMT.match(line):
            return self._logfmt(line)
        found = self._syslog.parse(line)
        if found is not None and _is_surely_syslog(found, line):
            return found
        return self._web.apache(line) or self._web.nginx(line) or self._timed(line) or self._layouts.parse(line)

    def _timed(self, line: str) -> ParsedLine | None:
        found = _TIMED.fullmatch(line)
        if found is None:
            return None
        parts = {name.removeprefix("c_"): text for name, text in found.groupdict().items() if text is not None}
        message = parts.pop("message")
        timestamp = self._times.of(**parts)
        return None if timestamp is None else after_time(timestamp, message)

    def _json(self, line: str) -> ParsedLine | None:
        try:
            fields = _decoded(line)
            if not isinstance(fields, dict):
                return None
            if dict in map(type, fields.values()):
                fields = _flatten(fields, "", {})
            return None if is_deeper(fields, line, _DEPTH_MAX) else self._named(fields, line)
        except (ValueError, RecursionError, msgspec.DecodeError):
            return None

    def _logfmt(self, line: str) -> ParsedLine | None:
        if not _IS_LOGFMT.match(line):
            return None
        return self._named({name: _unquoted(text) for name, text in _PAIR.findall(line)}, line)


def _is_surely_syslog(found: ParsedLine, line: str) -> bool:
    """Other programs also write a time, and then a word with a colon."""
    if "msgid" in found.fields:  # RFC 5424
        return True
    host, app = found.fields["host"], found.fields["app"]
    if app is None or severity_of_level(host) is not None or (host is None and severity_of_level(app) is not None):
        return False
    return host is not None or found.fields["pid"] is not None or not line[0].isdigit()


def is_deeper(fields: dict[str, Any], line: str, most: int) -> bool:
    """Whether the fields that were read from a line of JSON are nested more than `most` levels deep."""
    if len(line) <= 2 * most or line.count("[") + line.count("{") <= most:
        return False
    level: list[Any] = [fields]
    for _ in range(most + 1):
        containers = [each.values() if type(each) is dict else each for each in level if type(each) in (dict, list)]
        if not containers:
            return False
        level = [each for container in containers for each in container]
    return True


def _flatten(fields: dict[str, Any], before: str, found: dict[str, Any]) -> dict[str, Any]:
    """Add to `found`: {"http": {"status": 200}} -> {"http.status": 200}, as Kafka Connect's Flatten does it."""
    for own, value in fields.items():
        name = before + own
        if isinstance(value, dict) and len(name) < _LONGEST_PREFIX:  # it is repeated in the name of each field
            _flatten(value, f"{name}.", found)
            continue
        if name in found:
            free = f"{name}_"
            while free in found:  # with more underscores, many such fields would take cubic time
                free += str(len(found))
            found[free] = found[name]
        found[name] = value
    return found


def _unquoted(text: str) -> str:
    if not text.startswith('"'):
        return text
    try:
        return str(_decoded(text))
    except (ValueError, msgspec.DecodeError):
        return text[1:-1]


def _decoded(text: str) -> Any:
    r"""Decode JSON, keeping `\xe4` literally: an undecodable byte in the file, or nginx's escape."""
    try:
        return msgspec.json.decode(text)
    except msgspec.DecodeError:
        if r"\x" not in text and "NaN" not in text and "Infinity" not in text:
            raise
    text = _ESCAPED.sub(lambda found: r"\\x" if found[0] == r"\x" else found[0], text)
    # JSON has no numbers for NaN and Infinity, so they stay text instead of becoming null.
    value = json.loads(text, parse_constant=str, parse_float=lambda n: float(n) if math.isfinite(float(n)) else n)
    msgspec.json.encode(value)  # raises ValueError for half a surrogate pair, which no record could carry
    return value
