"""Parses the error logs of nginx and Apache httpd, and their access logs in common or combined format."""

from __future__ import annotations

import re
from typing import Any

from moldau.connect.parsing.parsed_line import ParsedLine
from moldau.connect.parsing.severity import severity_of_level, severity_of_status
from moldau.connect.parsing.timestamps import TimestampParser

# [^ ] and [^"] are several times as fast as \S, or as a class that excludes two characters.
_QUOTED = r'"([^"]*(?:(?<=\\)"[^"]*)*)"'
_ACCESS = re.compile(
    r"(?:([^ :]+:\d+) )?([\w.:%\[\]-]++)((?:, ?[\w.:%\[\]-]++)*) (?:- (?!- )([^\[]+?)|[\w-]++ ([^ ]+)) "
    r"\[(\d\d/\w{3}/\d{4}):(\d\d:\d\d):(\d\d) ([+-]\d{4})\] "
    rf"{_QUOTED} (\d{{3}}) (\d{{1,20}}|-)(?: {_QUOTED} {_QUOTED})?(?: (.+))?",
    re.DOTALL,
)
_NGINX_ERROR = re.compile(
    r"(\d{4}/\d\d/\d\d) (\d\d:\d\d):(\d\d) \[(\w+)\] (\d{1,20})#(\d{1,20}): (?:\*(\d{1,20}) )?(.*)", re.DOTALL
)
_NGINX_CONTEXT = re.compile(r', (client|server|request|subrequest|upstream|host|referrer): ("[^"]*"|[^,]*)')
_APACHE_ERROR = re.compile(
    r"\[\w{3} (\w{3} \d\d) (\d\d:\d\d):(\d\d)(?:\.(\d+))? (\d{4})\] \[(?:([^:\]]*):)?(\w+?)\d?\] "
    r"(?:\[pid (\d{1,20})(?::tid (\d{1,20}))?\] )?(.*)",
    re.DOTALL,
)
_APACHE_CLIENT = re.compile(r"\[client ([^\]]{1,300}+)\] ")


class WebLogParser:
    def __init__(self, times: TimestampParser) -> None:
        self._time = times.of

    def nginx(self, line: str) -> ParsedLine | None:
        """Parse a line of an nginx access log or error log, or return None if it is neither."""
        return self.access(line) or self._nginx_error(line)

    def apache(self, line: str) -> ParsedLine | None:
        """Parse a line of an Apache httpd access log or error log, or return None if it is neither."""
        return self._apache_error(line) if line.startswith("[") else self.access(line)

    def access(self, line: str) -> ParsedLine | None:
        """Parse an access log line in common or combined format, or return None. The request is the message."""
        match = _ACCESS.fullmatch(line.rstrip())
        if match is None:
            return None
        groups = match.groups()
        host, client, proxies, name, word, day, clock, second, zone, request, status, size = groups[:12]
        referrer, agent, rest = groups[12:]
        user = name or word
        if user.endswith(" -") or (client[4:5] == "-" and client[10:11] == "T" and client[:4].isdigit()):
            return None  # the line has a prefix, such as a container runtime's
        method, _, path = request.partition(" ")
        path, _, protocol = path.rpartition(" ") if " HTTP/" in path else (path, "", "")
        fields: dict[str, Any] = {
            "client": client,
            "user": None if user == "-" else user,
            "method": method if path else None,
            "path": path or None,
            "protocol": protocol or None,
            "status": int(status),
            "size": 0 if size == "-" else int(size),
            "referrer": None if referrer == "-" else referrer,
            "agent": None if agent == "-" else agent,
        }
        if host is not None:
            fields["host"] = host
        if proxies:
            fields["proxies"] = proxies.lstrip(", ")
        if rest is not None:
            fields["rest"] = rest
        return ParsedLine(self._time(day, clock, second, None, zone), severity_of_status(status), request, fields)

    def _nginx_error(self, line: str) -> ParsedLine | None:
        match = _NGINX_ERROR.fullmatch(line)
        if match is None:
            return None
        day, clock, second, level, pid, tid, connection, text = match.groups()
        message, client, context = text.partition(", client: ")
        fields = {
            "pid": int(pid),
            "tid": int(tid),
            "connection": connection and int(connection),
            **{name: value.strip('"') for name, value in _NGINX_CONTEXT.findall(client + context)},
        }
        return ParsedLine(self._time(day, clock, second), severity_of_level(level), message, fields)

    def _apache_error(self, line: str) -> ParsedLine | None:
        match = _APACHE_ERROR.fullmatch(line)
        if match is None:
            return None
        day, clock, second, fraction, year, module, level, pid, tid, text = match.groups()
        client = _APACHE_CLIENT.search(text)
        fields = {
            "module": module or None,
            "pid": pid and int(pid),
            "tid": tid and int(tid),
            "client": client and client[1],
        }
        if client is not None:
            text = text[: client.start()] + text[client.end() :]
        return ParsedLine(self._time(day, clock, second, fraction, None, year), severity_of_level(level), text, fields)
