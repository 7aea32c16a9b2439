"""No line makes a parser raise, or take time or memory out of proportion to its length."""

from __future__ import annotations

import random
import time
import tracemalloc

import msgspec
import pytest

from tests.support.line_parsers import NOW, parser_of

LOG_FORMAT = '$remote_addr - $remote_user [$time_local] "$request" $status $upstream_status $a $b "$c" $d!'
PARSERS = {
    **{name: {"parser": name} for name in ("auto", "json", "logfmt", "nginx", "apache", "syslog")},
    "csv": {"parser": "csv", "parser.csv.columns": "time,n:int,x:float", "parser.timestamp.format": "%y%j %z\nUNIX"},
    "log_format": {"parser": "nginx", "parser.nginx.log_format": LOG_FORMAT},
    "escape_json": {"parser": "nginx", "parser.nginx.log_format": f"escape=json '{LOG_FORMAT}'"},
    "grok": {"parser": "grok", "parser.grok": "%{COMBINEDAPACHELOG}\n%{SYSLOGLINE}", "parser.regex.timeout.ms": "10"},
}
LINES = [
    '192.0.2.1 - - [24/Nov/2026:14:49:01 +0000] "GET /a HTTP/1.1" 404 153 "-" "curl/8" d!',
    '2026/11/24 14:49:01 [error] 12#34: *5 no, client: 192.0.2.1, request: "GET /"',
    "[Tue Nov 24 14:49:01.000123 2026] [core:error] [pid 12:tid 34] [client 192.0.2.1:5] no",
    '<165>1 2026-11-24T14:49:01Z mail app - ID47 [a@1 x="1" y="2"] text',
    "<27>Nov 24 14:49:01 mail smtpd[812]: lost",
    '{"time":1795531741,"level":"info","a":{"b":[1.5]},"msg":"\\xe4"}',
    'time=2026-11-24T14:49:01Z level=info msg="a b"',
    '26328 Europe/Prague,"12",1.5',
    "2026-11-24 14:49:01,250  INFO 51 --- [shop] [main] c.e.Cart : up (a.B)",
    "2026-11-24 14:49:01 UTC [88] ann@shop LOG:  up",
    "2026-11-24 14:49:01,250 - WARN  [Peer[id=1]:Voter@31] - slow",
    "W1124 14:49:01.250999      17 sync.go:88] slow",
    "11-24 14:49:01.250   310   322 V Radio   : slow",
    "WARN  [Flush:1] 2026-11-24 14:49:01,250 slow",
    "20261124-14:49:1:25|Pulse|400|slow",
    "- 1795531741 2026.11.24 n7 Nov 24 06:49:01 n7/n7 cron[3]: slow",
]
PIECES = [*' "\\[]{}:,.-=/a9\0\n', "٣", "\x1b[", '\\"', '" "', "[client ", 'a="', ' x="1"', '{"a":', ", 1", "\\x", "a "]


def damaged(rng: random.Random, length: int) -> str:
    """A line with one of its own parts, or a piece of syntax, repeated to this length."""
    line = rng.choice(LINES)
    at = rng.randrange(len(line) + 1)
    piece = rng.choice([rng.choice(PIECES), line[at : at + rng.choice([1, 1, 2, 8])] or "a"])
    return line[:at] + piece * max(1, length // len(piece)) + line[at + rng.choice([0, 0, 1, 500]) :]


@pytest.mark.slow
@pytest.mark.parametrize("name", PARSERS)
def test_every_line_becomes_a_value(name: str) -> None:
    rng = random.Random(name)
    parser = parser_of(PARSERS[name])
    lines = [damaged(rng, rng.choice([1, 1, 3, 30])) for _ in range(600)]
    for encoded in parser.encoded(lines, {}, NOW):
        value = msgspec.json.decode(encoded)
        assert (type(value["timestamp"]), type(value["message"])) == (int, str)


@pytest.mark.essential
@pytest.mark.parametrize(
    "count", [pytest.param(10, marks=pytest.mark.slow), pytest.param(600, marks=pytest.mark.prove)]
)
@pytest.mark.parametrize("name", PARSERS)
def test_the_work_is_linear(name: str, count: int) -> None:
    """A linear parser needs milliseconds of the processor for such a line, and a quadratic one many seconds."""
    rng = random.Random(name)
    parser = parser_of(PARSERS[name])
    for _ in range(count):
        line = damaged(rng, 100_000)
        began = time.thread_time()
        encoded = parser.encoded([line, *[""] * 7], {}, NOW)[0]
        assert time.thread_time() - began < 2, line[:150]
        assert len(encoded) < 50 * len(line)


@pytest.mark.parametrize(
    "line",
    [
        'a="' + "x" * 100_000,
        "<13>1 - - - - - [x " + "a" * 100_000 + "]",
        "<13>1 - - - - - [" + "a" * 50_000 + "".join(f' p{n}=""' for n in range(5000)) + "]",
        LINES[0].replace("153", "9" * 100_000),
        LINES[2].replace("[client 192.0.2.1:5]", "[client " * 12_000),
    ],
    ids=["open quote", "long word", "long id", "long number", "open brackets"],
)
def test_memory_is_in_proportion(line: str) -> None:
    parser = parser_of(PARSERS["auto"])
    tracemalloc.start()
    try:
        parser.encoded([line], {}, NOW)
        assert tracemalloc.get_traced_memory()[1] < 50 * len(line)
    finally:
        tracemalloc.stop()
