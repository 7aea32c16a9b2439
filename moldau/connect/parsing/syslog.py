"""Parses syslog lines: RFC 5424, RFC 3164, and the files of syslog daemons, which omit the priority."""

from __future__ import annotations

import re
from typing import Any

from moldau.connect.parsing.parsed_line import ParsedLine
from moldau.connect.parsing.severity import severity_of_priority
from moldau.connect.parsing.timestamps import NAMED_ZONES, TimestampParser

_ELEMENT = r'\[(?:[^"\]]++|"(?:[^"\\]++|\\.)*")*\]'
_RFC_5424 = re.compile(
    rf"<(\d{{1,3}})>1 (\S+) (\S+) (\S+) (\S+) (\S+) (-|(?:{_ELEMENT})+)(?: (?:\ufeff)?(.*))?", re.DOTALL
)
# Matches an element id or a parameter in syslog's structured data. The id's length is limited, because the id is
# repeated in each field name. The last alternative consumes a stray word whole, so that the word is not scanned again.
_PARAMETER = re.compile(r'\[(\S[^\s\]]{0,127}+)[^\s\]]*+|([^\s="\]]++)="((?:[^"\\]++|\\.)*)"|[^\s="\]]++')
# The tag is optional, so text before a colon counts as a tag only if it looks like a program's name. This excludes the
# start of JSON, XML, a pair, a URL, an address or a time.
TAG = r"""(?![0-9.]++:[0-9]|\w++://)([^\s\[:"'{}<>=,;|]++)"""
_RFC_3164 = re.compile(
    r"(?:<(\d{1,3})>)?(\w{3} [ \d]?\d \d\d:\d\d:\d\d(?:[.,]\d{1,9})?|\d{4}-\d\d-\d\dT\S+) "
    r"(?!std(?:out|err) [FP](?: |$)|(?:[AP]M|(?:19|20)\d\d) )"
    r"(?:([\w.:%@/-]*[\w-]|\(none\)) )?"
    rf"(?:{TAG}(?:\[([^\]]*)\])?: ?)?(.*)",
    re.DOTALL,
)
_ESCAPED = re.compile(r'\\(["\\\]])')


class SyslogParser:
    def __init__(self, times: TimestampParser) -> None:
        self._time = times.read

    def parse(self, line: str) -> ParsedLine | None:
        """Parse a line in the format of RFC 3164 or RFC 5424, or return None if it has neither."""
        match = _RFC_3164.fullmatch(line)
        if match is None:
            return self._rfc_5424(line)
        priority, time, host, app, pid, text = match.groups()
        timestamp = self._time(time)
        is_plain_text = host is None and app is None and priority is None and text[:1] != "{"
        if timestamp is None or is_plain_text or host in NAMED_ZONES:
            return None
        fields: dict[str, Any] = {"host": host, "app": app, "pid": pid}
        return ParsedLine(timestamp, _severity(priority, fields), text, fields)

    def _rfc_5424(self, line: str) -> ParsedLine | None:
        """Parse an RFC 5424 syslog line, or return None if it has another format.

        Each parameter of structured data becomes a field `ELEMENT.NAME`. If it is repeated, `ELEMENT.NAME_all` lists
        all its values.
        """
        match = _RFC_5424.fullmatch(line)
        if match is None:
            return None
        priority, time, host, app, pid, message_id, data, text = match.groups()
        fields: dict[str, Any] = {
            name: None if value == "-" else value
            for name, value in (("host", host), ("app", app), ("pid", pid), ("msgid", message_id))
        }
        element = ""
        repeated = dict[str, list[str]]()
        empty_elements = dict[str, None]()
        for started, name, value in _PARAMETER.findall(data):
            if started:
                element = started
                empty_elements[element] = None
            elif name:
                empty_elements.pop(element, None)
                field = f"{element}.{name}"
                unescaped = _ESCAPED.sub(r"\1", value)
                if field in fields:
                    repeated.setdefault(f"{field}_all", [fields[field]]).append(unescaped)
                fields[field] = unescaped
        fields |= repeated
        if empty_elements:
            fields["empty_elements"] = " ".join(empty_elements)
        return ParsedLine(self._time(time), _severity(priority, fields), text or "", fields)


def _severity(priority: str | None, fields: dict[str, Any]) -> str | None:
    """Return the severity of a syslog priority, if there is one, and add its facility to `fields`."""
    if priority is None:
        return None
    fields["facility"] = int(priority) >> 3
    return severity_of_priority(int(priority))
