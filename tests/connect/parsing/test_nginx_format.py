"""Access logs in a format of nginx's configuration."""

from __future__ import annotations

from typing import Any

import pytest

from moldau.connect.settings import BadSettings
from tests.support.line_parsers import AT, value_of_line


def parsed(log_format: str, line: str) -> dict[str, Any] | None:
    return value_of_line({"parser": "nginx", "parser.nginx.log_format": log_format}, line)


def test_a_log_format_directive_can_be_pasted_from_the_configuration() -> None:
    directive = """log_format timed '$remote_addr - $remote_user [$time_local] "$request" '  # it's the usual start
        '$status $body_bytes_sent "$http_user_agent" $upstream_addr $upstream_response_time rt=$request_time';"""
    line = (
        r'192.0.2.1 - - [24/Nov/2026:14:49:01 +0000] "GET /a HTTP/1.1" 502 15 "k\xC3\xA4se \x22\xFF" '
        "192.0.2.7:80, 192.0.2.8:80 0.100, 0.250 rt=0.351"
    )
    assert parsed(directive, line) == {
        "timestamp": AT,
        "severity": "error",
        "message": "GET /a HTTP/1.1",
        "remote_addr": "192.0.2.1",
        "remote_user": None,
        "status": 502,
        "body_bytes_sent": 15,
        "http_user_agent": 'käse "\\xff',
        "upstream_addr": "192.0.2.7:80, 192.0.2.8:80",
        "upstream_response_time": 0.25,
        "upstream_response_time_all": "0.100, 0.250",
        "request_time": 0.351,
        "method": "GET",
        "path": "/a",
        "protocol": "HTTP/1.1",
    }
    assert parsed(directive, line.replace("502", "bad")) is None


def test_a_format_with_json_escaping_is_unescaped() -> None:
    log_format = (
        """escape=json '{"at":$msec,"agent":"$http_user_agent","user":"$remote_user","s":"$upstream_status"}'"""
    )
    found = parsed(log_format, r'{"at":1795531741.250,"agent":"a\",\"user\":\"\\","user":"","s":""}')
    expected = {"timestamp": AT + 250, "http_user_agent": 'a","user":"\\', "remote_user": None, "upstream_status": None}
    assert found.items() >= expected.items()


@pytest.mark.parametrize(
    ("log_format", "line", "fields"),
    [
        ("$scheme://$host$uri$is_args$args", "https://a.org/b?c", {"host": "a.org", "uri": "/b", "args": "c"}),
        ("$a${b}x $c", "12x 3 4", {"a_b": "12", "c": "3 4"}),
        ('"$a" "$b"', '"1" "2"', {"a": "1", "b": "2"}),
        ("$remote_addr:$remote_port $a", "2001:db8::1:443 x", {"remote_addr": "2001:db8::1", "remote_port": 443}),
        (
            "$time_local $request $status",
            "24/Nov/2026:14:49:01 +0000 GET / HTTP/2.0 200",
            {"timestamp": AT, "path": "/"},
        ),
        (r"'$time_iso8601\t$a'", "2026-11-24T14:49:01+00:00\tx", {"timestamp": AT, "a": "x"}),
    ],
)
def test_adjacent_variables_are_split_correctly(log_format: str, line: str, fields: dict[str, Any]) -> None:
    assert parsed(log_format, line).items() >= fields.items()


@pytest.mark.parametrize(
    ("log_format", "why"),
    [("main", "no variable"), ("escape=xml '$a'", "unknown escape"), ("log_format a '$a", "must be")],
)
def test_invalid_log_formats_are_rejected(log_format: str, why: str) -> None:
    with pytest.raises(BadSettings, match=why):
        parsed(log_format, "")
