"""Lines of common programs, as fields."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from moldau.connect.parsing.parsed_line import value_of
from moldau.connect.parsing.parsers import NAMES, LineParsers
from moldau.connect.parsing.timestamps import TimestampParser
from tests.support.line_parsers import value_of_line

NOW = round(datetime(2026, 11, 24, 15, tzinfo=UTC).timestamp() * 1000)
AT = round(datetime(2026, 11, 24, 14, 49, 1, tzinfo=UTC).timestamp() * 1000)


def parsed(name: str, line: str) -> dict[str, Any] | None:
    found = LineParsers(TimestampParser(UTC, lambda: NOW)).get(name)(line)
    return None if found is None else value_of(found, {"file": "/log"}, NOW)


COMMON = {"timestamp": AT, "file": "/log"}


@pytest.mark.parametrize(
    ("name", "line", "value"),
    [
        (
            "json",
            '{"ts":"2026-11-24T14:49:01Z","level":"WARN","msg":"slow","http":{"status":200,"tags":[1]},"ok":true}',
            {
                "severity": "warning",
                "message": "slow",
                "level": "WARN",
                "http.status": 200,
                "http.tags": [1],
                "ok": True,
            },
        ),
        (
            "json",
            '{"time":1795531741000,"level":50,"msg":"käse","file":"app.py","pid":7}',
            {"severity": "error", "message": "käse", "level": "50", "file_": "app.py", "pid": 7},
        ),
        (
            "logfmt",
            r'time=2026-11-24T14:49:01Z level=info msg="said \"hi\"" user=42 dry',
            {"severity": "info", "message": 'said "hi"', "level": "info", "user": "42", "rest": "dry"},
        ),
    ],
)
def test_structured_lines_keep_their_own_field_names(name: str, line: str, value: dict[str, Any]) -> None:
    assert parsed(name, line) == parsed("auto", line) == COMMON | value


@pytest.mark.parametrize(
    "line", [r'{"level":"info","msg":"Gr\xf6\xdfe \\x41\n"}', r'level=info msg="Gr\xf6\xdfe \\x41\n"']
)
def test_a_line_with_escaped_bytes_is_still_parsed(line: str) -> None:
    """They come from files in another encoding, and from nginx."""
    found = parsed("auto", line)
    assert (found["severity"], found["message"]) == ("info", "Gr\\xf6\\xdfe \\x41\n")


def test_the_message_defaults_to_the_whole_line() -> None:
    line = '{"time":1795531741,"user":1}'
    assert parsed("json", line) == COMMON | {"severity": "plain", "message": line, "user": 1}


ACCESS = '192.0.2.1 - ann [24/Nov/2026:14:49:01 +0000] "GET /a?b=c HTTP/1.1" 404 153 "https://example.org/" "curl/8"'
REQUEST = {
    "severity": "warning",
    "message": "GET /a?b=c HTTP/1.1",
    "client": "192.0.2.1",
    "user": "ann",
    "method": "GET",
    "path": "/a?b=c",
    "protocol": "HTTP/1.1",
    "status": 404,
    "size": 153,
    "referrer": "https://example.org/",
    "agent": "curl/8",
}


@pytest.mark.parametrize(
    ("line", "more"),
    [
        (ACCESS, {}),
        (f"{ACCESS}  ", {}),
        (f"www.example.org:443 {ACCESS}", {"host": "www.example.org:443"}),
        (f'{ACCESS} "-" 0.003', {"rest": '"-" 0.003'}),
        (ACCESS.partition(' "https')[0], {"referrer": None, "agent": None}),
    ],
)
def test_access_log_lines_are_parsed_into_fields(line: str, more: dict[str, Any]) -> None:
    for name in ("nginx", "apache", "auto"):
        assert parsed(name, line) == COMMON | REQUEST | more


def test_a_malformed_request_is_kept_as_the_message() -> None:
    line = r'192.0.2.1 - - [24/Nov/2026:14:49:01 +0000] "\x16\x03 \"" 400 - "-" "-"'
    found = parsed("nginx", line)
    assert found is not None
    assert (found["message"], found["size"], found["agent"], found["user"]) == (r"\x16\x03 \"", 0, None, None)


def test_error_log_lines_are_parsed_into_fields() -> None:
    line = (
        '2026/11/24 14:49:01 [error] 12#34: *5 open() "/srv/x" failed (2: No such file or directory), '
        'client: 192.0.2.1, server: example.org, request: "GET /x, y HTTP/1.1", host: "example.org"'
    )
    assert parsed("nginx", line) == COMMON | {
        "severity": "error",
        "message": 'open() "/srv/x" failed (2: No such file or directory)',
        "pid": 12,
        "tid": 34,
        "connection": 5,
        "client": "192.0.2.1",
        "server": "example.org",
        "request": "GET /x, y HTTP/1.1",
        "host": "example.org",
    }
    line = "[Tue Nov 24 14:49:01.000123 2026] [core:error] [pid 12:tid 34] [client 192.0.2.1:5] AH00035: access denied"
    assert parsed("apache", line) == COMMON | {
        "severity": "error",
        "message": "AH00035: access denied",
        "module": "core",
        "pid": 12,
        "tid": 34,
        "client": "192.0.2.1:5",
    }


@pytest.mark.parametrize(
    ("line", "value"),
    [
        (
            "<27>Nov 24 14:49:01 mail postfix/smtpd[812]: lost connection",
            {"severity": "error", "message": "lost connection", "app": "postfix/smtpd", "pid": "812", "facility": 3},
        ),
        (
            "Nov 24 14:49:01 mail kernel: [ 12.3] usb 1-1: new device",
            {"severity": "plain", "message": "[ 12.3] usb 1-1: new device", "app": "kernel", "pid": None},
        ),
        (
            "2026-11-24T14:49:01.000001+00:00 mail cron[9]: (root) failed",
            {"severity": "plain", "message": "(root) failed", "app": "cron", "pid": "9"},
        ),
        (
            r'<165>1 2026-11-24T14:49:01.000003Z mail app - ID47 [a@1 x="1" y="\"q\" ]"][b z=""] text',
            {
                "severity": "info",
                "message": "text",
                "app": "app",
                "pid": None,
                "msgid": "ID47",
                "facility": 20,
                "a@1.x": "1",
                "a@1.y": '"q" ]',
                "b.z": "",
            },
        ),
    ],
)
def test_syslog_lines_are_parsed_into_fields(line: str, value: dict[str, Any]) -> None:
    assert parsed("syslog", line) == parsed("auto", line) == COMMON | {"host": "mail"} | value


@pytest.mark.parametrize(
    ("line", "severity", "message"),
    [
        ("2026-11-24 14:49:01,000 ERROR moldau: no", "error", "ERROR moldau: no"),
        ("[2026-11-24 14:49:01] started", "plain", "started"),
        ("2026-11-24T14:49:01Z INFO main: started", "info", "INFO main: started"),
        ("2026-11-24 14:49:01 status installed libc-bin:amd64", "plain", "status installed libc-bin:amd64"),
    ],
)
def test_auto_takes_any_line_that_begins_with_its_time(line: str, severity: str, message: str) -> None:
    assert parsed("auto", line).items() >= (COMMON | {"severity": severity, "message": message}).items()


@pytest.mark.parametrize("name", NAMES)
@pytest.mark.parametrize("line", ["", "plain text", "{", "[1]", "[x]", "<1>", "2026", "\ufffd", "Traceback: x"])
def test_a_line_of_no_known_format_is_unparsed(name: str, line: str) -> None:
    assert parsed(name, line) is None


@given(name=st.sampled_from(NAMES), line=st.text(' <>[]{}"=:1aN/+-', max_size=60))
def test_no_line_makes_a_parser_raise(name: str, line: str) -> None:
    parsed(name, line)


@pytest.mark.parametrize(
    ("line", "fields"),
    [
        ("2026-11-24 14:49:01 Zebra up", {"timestamp": AT, "message": "Zebra up"}),
        ("2026-11-24 14:49:01 -12 left", {"timestamp": AT, "message": "-12 left"}),
        ("2026-11-24 15:49:01 CET up", {"timestamp": AT, "message": "up"}),
        ("2026-11-24 2:49:01 PM up", {"timestamp": AT, "message": "up"}),
        ("Tue Nov 24 09:49:01 EST 2026 up", {"timestamp": AT, "message": "up"}),
        ("2026-11-24 14:49:01 IST up", None),
        ("2026-11-24 15:49:01 Europe/Berlin up", {"timestamp": AT, "message": "up"}),
        ("2026-11-24 14:49:01 - my app - INFO - a retry failed", {"severity": "info"}),
        ("2026-11-24 14:49:01 opened the error page", {"severity": "plain"}),
        ("2026-11-24 19:49:01 +05 LOG:  up", {"timestamp": AT, "message": "LOG:  up"}),
        ("2026-11-24 14:49:01 the backup failed", {"severity": "plain"}),
        ('msg="now at level=error" a=1', {"severity": "plain"}),
        ('{"alarm":{"level":"critical"}}', {"severity": "plain"}),
        ("Nov 24 14:49:01 sshd[7]: up", {"host": None, "app": "sshd", "pid": "7"}),
        (ACCESS.replace(" ", ", 192.0.2.2 ", 1), {"client": "192.0.2.1", "proxies": "192.0.2.2", "user": "ann"}),
        (f"2026-11-24T14:49:01Z stdout F {ACCESS}", {"timestamp": AT, "client": None}),
        (f"web-1 | {ACCESS}", None),
        ("2026-11-24 14:49:01 info retry failed, level=error", {"severity": "info"}),
        ("2026-11-24 14:49:01 switched mode to DEBUG with 0 errors", {"severity": "plain"}),
        ("\x1b[2m2026-11-24T14:49:01Z\x1b[0m \x1b[33mWARN\x1b[0m up", {"timestamp": AT, "severity": "warning"}),
        ('{"msg":"up","loss":NaN,"best":-Infinity}', {"message": "up", "loss": "NaN", "best": "-Infinity"}),
        pytest.param('{"a":' * 20_000, None, id="deep"),
        pytest.param('{"a":' + "[" * 128 + "]" * 128 + "}", None, id="too deep for converters"),
        pytest.param('{"msg":"up","a":' + "[" * 127 + "]" * 127 + "}", {"message": "up"}, id="deepest"),
        ('{"a.b.c":1,"a.b":{"c":2},"a":{"b.c":3}}', {"a.b.c": 3, "a.b.c_": 1, "a.b.c_2": 2}),
    ],
)
def test_fields_are_right_or_the_line_is_unparsed(line: str, fields: dict[str, Any] | None) -> None:
    found = parsed("auto", line)
    assert (found and {name: found.get(name) for name in fields or found}) == fields


@pytest.mark.parametrize(
    ("after", "fraction_ms", "message"),
    [
        (",57,ann,ok", 0, "57,ann,ok"),
        (",57", 0, "57"),
        (",120.5,ok", 0, "120.5,ok"),
        (",1200,ok", 0, "1200,ok"),
        (",570,INFO,up", 570, "INFO,up"),
        (",57 up", 570, "up"),
        (".57,ann", 570, "ann"),
    ],
)
def test_a_column_after_the_time_is_no_fraction(after: str, fraction_ms: int, message: str) -> None:
    value = value_of_line({"parser": "auto"}, f"2026-11-24 14:49:01{after}")
    assert (value["timestamp"], value["message"]) == (AT + fraction_ms, message)
