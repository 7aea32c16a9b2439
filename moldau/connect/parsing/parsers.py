"""The parsers that need no settings: JSON lines, logfmt, the formats of common programs, and `auto`."""

from __future__ import annotations

import re
from collections.abc import Mapping
from functools import partial

from moldau.connect.parsing.common_fields import CommonFields
from moldau.connect.parsing.json_lines import parse_json
from moldau.connect.parsing.layouts import LayoutParser, after_time
from moldau.connect.parsing.logfmt import is_logfmt, parse_logfmt
from moldau.connect.parsing.parsed_line import LineParser, ParsedLine
from moldau.connect.parsing.severity import severity_of_level, without_colours
from moldau.connect.parsing.syslog import SyslogParser
from moldau.connect.parsing.timestamps import CTIME, ISO, TimestampParser
from moldau.connect.parsing.web_logs import WebLogParser

_TIMED = re.compile(rf"\[?(?:{ISO}|{CTIME.replace('?P<', '?P<c_')})\]?(?:[\s,|:]++|-(?!\w))*(?P<message>.*)", re.DOTALL)
# After the seconds, a comma begins a column, unless it has as many digits as loggers write or a space follows them.
_NUMBER_COLUMN = re.compile(r",(?:[0-9]++\.[0-9]|(?!(?:[0-9]{3}){1,3}\b)[0-9]++(?:,|$))")

NAMES = ("auto", "json", "logfmt", "nginx", "apache", "syslog")


class LineParsers:
    """These parsers, for one time zone."""

    def __init__(self, times: TimestampParser, common: CommonFields | None = None) -> None:
        self._times = times
        common = common or CommonFields(times)
        self._json = partial(parse_json, common)
        self._logfmt = partial(parse_logfmt, common)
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
        if is_logfmt(line):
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
        start = max(found.end("second"), found.end("c_second"))
        if "fraction" in parts and _NUMBER_COLUMN.match(line, start):
            message = line[start + 1 :]
            del parts["fraction"]
        timestamp = self._times.of(**parts)
        return None if timestamp is None else after_time(timestamp, message)


def _is_surely_syslog(found: ParsedLine, line: str) -> bool:
    """Other programs also write a time, and then a word with a colon."""
    if "facility" in found.fields:  # it has a priority
        return True
    host, app = found.fields["host"], found.fields["app"]
    if app is None or severity_of_level(host) is not None or (host is None and severity_of_level(app) is not None):
        return False
    return host is not None or found.fields["pid"] is not None or not line[0].isdigit()
