"""Regular expressions and grok."""

from __future__ import annotations

import ipaddress
import random
from collections import Counter
from typing import Any

import pytest

from moldau.connect.parsing.grok_library import LIBRARY
from moldau.connect.settings import BadSettings
from tests.support.line_parsers import AT, NOW, parser_of, value_of_line


def grok(pattern: str, line: str, definitions: str = "") -> dict[str, Any] | None:
    settings = {"parser": "grok", "parser.grok": pattern, "parser.grok.definitions": definitions}
    found = parser_of(settings).parse(line)
    return found and found.fields


def test_alternative_expressions_are_tried_after_the_first() -> None:
    settings = {
        "parser": "regex",
        "parser.regex": r"(?P<time>\S+) (?<level>\w+) \[(?<thread>[^]]*)\] (?P<message>.*)",
        "parser.regex.alternatives": "(?<n>[0-9]+)$\n(?<word>[a-z]+)$",
    }
    value = {"timestamp": AT, "severity": "error", "message": "no\n  more", "level": "SEVERE", "thread": "main"}
    assert value_of_line(settings, "2026-11-24T14:49:01 SEVERE [main] no\n  more") == value
    assert value_of_line(settings, "up")["word"] == "up"
    assert value_of_line(settings, "something else") is None


def test_the_combined_log_pattern_gives_the_usual_field_names() -> None:
    line = '2001:db8::1 - ann [24/Nov/2026:14:49:01 +0000] "GET /a HTTP/1.1" 404 - "-" "curl/8"'
    found = value_of_line({"parser": "grok", "parser.grok": "%{COMBINEDAPACHELOG}"}, line)
    expected = {"timestamp": AT, "clientip": "2001:db8::1", "request": "/a", "response": "404", "bytes": None}
    assert found.items() >= (expected | {"agent": '"curl/8"', "severity": "warning"}).items()


def test_grok_supports_types_nested_names_and_custom_definitions() -> None:
    pattern = r"%{ORDER:[order][id]} %{NUMBER:took:float} %{INT:n:int} %{WORD:ok:boolean} (?<a.b>\w)\k<a.b>"
    fields = {"order.id": "A-12", "took": 0.5, "n": -3, "ok": True, "a.b": "x"}
    assert grok(pattern, "got A-12 0.5 -3 TRUE xx", "# orders\nORDER [A-Z]-%{POSINT}") == fields


def test_a_text_of_another_type_goes_to_the_next_pattern() -> None:
    patterns = "^%{NUMBER:n:int}$\n^(?:%{NUMBER:x:float}|is %{NUMBER:x:float})$"
    found = [grok(patterns, line) for line in ("1", "1.5", "is 2", "no")]
    assert found == [{"n": 1}, {"x": 1.5}, {"x": 2.0}, None]


@pytest.mark.essential
@pytest.mark.parametrize(
    ("name", "good", "bad"),
    [
        ("IPV4", "192.0.2.255", "192.0.2.256"),
        ("IP", "::ffff:192.0.2.1", "12:30:45"),
        ("HOSTPORT", "db-1.example.org:5432", "db:x"),
        ("URI", "https://ann:pw@example.org:8443/a/b?c=d&e[]=1", "example.org/a"),
        ("EMAILADDRESS", "a.b+c@example.org", "a@"),
        ("MAC", "00:1b:44:11:3a:b7", "00:1b:44"),
        ("TIMESTAMP_ISO8601", "2026-11-24T14:49:01.250+01:00", "2026-13-24T14:49:01"),
        ("SYSLOGBASE", "Nov  4 14:49:01 mail postfix/smtpd[8]:", "Nov 4"),
        ("LOGLEVEL", "Warning", "warm"),
        ("QS", r'"a \" b"', '"a" b"'),
        ("PATH", r"C:\logs\a.log", "a.log"),
        ("JAVASTACKTRACEPART", "at a.b.C$D.run(C.java:12)", "at home"),
    ],
)
def test_named_grok_patterns_match_only_valid_text(name: str, good: str, bad: str) -> None:
    assert grok(f"^%{{{name}:it}}$", good)["it"] == good
    assert grok(f"^%{{{name}:it}}$", bad) is None


def test_addresses_are_found_whole() -> None:
    rng = random.Random(1)
    parser = parser_of({"parser": "grok", "parser.grok": "from %{IP:ip}"})
    for _ in range(300):
        address = ipaddress.IPv6Address(b"".join(rng.choice([b"\0\0", rng.randbytes(2)]) for _ in range(8)))
        for text in (address.compressed, address.exploded, str(ipaddress.IPv4Address(rng.randbytes(4)))):
            assert parser.parse(f"from {text} port 1").fields == {"ip": text}


@pytest.mark.slow
def test_every_named_pattern_compiles() -> None:
    assert [name for name in LIBRARY if grok(f"^%{{{name}:it}}!", "") is not None] == []


@pytest.mark.slow
@pytest.mark.parametrize(
    ("pattern", "definitions", "why"),
    [
        ("%{NUMBR:n}", "", "did you mean NUMBER"),
        ("%{INT:n:short}", "", "unknown type short"),
        ("%{INT:n", "", "expected %"),
        ("%{INT}", "", "captures no field"),
        ("%{INT:n}(", "", "invalid regular expression"),
        ("%{A:a}", "A %{B}\nB %{A}", "A -> B -> A"),
        ("%{A:a}", "A", "a name, a space and a pattern"),
        ("%{A0:a}", "\n".join(f"A{n} %{{A{n + 1}}}%{{A{n + 1}}}" for n in range(40)) + "\nA40 x", "too large"),
    ],
    ids=range(8),
)
def test_bad_patterns_are_explained(pattern: str, definitions: str, why: str) -> None:
    with pytest.raises(BadSettings, match=why):
        grok(pattern, "", definitions)


def test_a_slow_match_leaves_the_line_unparsed() -> None:
    counts: Counter[str] = Counter()
    parser = parser_of({"parser": "regex", "parser.regex": "(?<a>(a|aa)+)$", "parser.regex.timeout.ms": "10"}, counts)
    assert parser.value("a" * 80 + "!", {}, NOW)["message"] == "a" * 80 + "!"
    assert counts == {"pattern_timeouts": 1, "unparsed_lines": 1}


@pytest.mark.parametrize(
    "name", ["parser.grok", "parser.csv.quote", "parser.nginx.log_format", "parser.timestamp.field"]
)
def test_a_setting_of_another_parser_is_rejected(name: str) -> None:
    with pytest.raises(BadSettings) as bad:
        parser_of({"parser": "syslog", name: "x"})
    assert list(bad.value.problems) == [name]
