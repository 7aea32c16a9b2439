"""An irregular event between two ordinary ones, in each listener and encoding: all three are stored."""

from __future__ import annotations

import gzip
import json
import math
import random
import socket
import struct
import urllib.request
import zlib
from collections.abc import Callable
from typing import Any, NamedTuple

import pytest
from msgspec import Raw
from msgspec.msgpack import Ext, decode, encode
from opentelemetry.proto.collector.logs.v1.logs_service_pb2 import ExportLogsServiceResponse

from moldau.connect.listeners import lenient_json
from moldau.connect.listeners.forward import ForwardSource
from moldau.connect.listeners.http import HttpSource
from moldau.connect.listeners.otlp import OtlpSource
from moldau.connect.listeners.source import ListenerSource
from moldau.connect.listeners.syslog import SyslogSource
from moldau.connect.parsing.json_repair import repaired
from tests.support.apps.listener_rig import Listening, listening
from tests.support.waiting import wait_until

QUEUE_BYTES = 200_000
SECONDS = 1795531741
LONG = "word " * 4000  # above record.max.bytes
Expected = dict[str, Any] | str | None  # fields of its record; text that its records contain; or it is rejected


def field(number: int, content: bytes) -> bytes:
    """A length-delimited field of protobuf."""
    head = bytearray([number << 3 | 2])
    size = len(content)
    while size >= 0x80:
        head.append(size & 0x7F | 0x80)
        size >>= 7
    return bytes([*head, size]) + content


def nested_protobuf(depth: int) -> bytes:
    value = field(1, b"core")
    for _ in range(depth):
        value = field(5, field(1, value))
    return value


def protobuf_attribute(value: bytes) -> bytes:
    return field(6, field(1, b"a") + field(2, value))


def otlp_attribute(value: bytes) -> bytes:
    return b'{"body":{"stringValue":"m"},"attributes":[{"key":"a","value":%b}]}' % value


def entry(value: Any) -> bytes:
    return encode([SECONDS, {"log": "m", "a": value}])


JSON_EVENTS: list[tuple[bytes, Expected]] = [
    (rb'{"message":"cut \ud83d","a":"\ud83d\ude00"}', {"message": r"cut \ud83d", "a": "😀"}),
    (rb'{"message":"m","\udc00":"\\ud83d"}', {"message": "m", r"\udc00": r"\ud83d"}),
    (rb'"cut \ud83d"', {"message": r"cut \ud83d"}),
    (b'{"message":"\xff \xed\xa0\xbd \\ud83d"}', {"message": r"\xff \xed\xa0\xbd \ud83d"}),
    (b'"\xff"', {"message": r"\xff"}),
    (b'{"message":"a\tb\x00"}', {"message": "a\tb\x00"}),
    (rb'{"message":"C:\users\q"}', {"message": r"C:\users\q"}),
    (b'{"message":"m","a":[NaN,-Infinity,1e999,1.5]}', {"a": ["NaN", "-Infinity", "1e999", 1.5]}),
    (b'{"message":"m","a":%d}' % 10**30, {"a": 10**30}),
    (b'{"message":"m","a":%b}' % (b"9" * 5000), {"message": "m", "a": "9" * 5000}),
    *((b'{"message":"m","a":%b"core"%b}' % (b"[" * depth, b"]" * depth), "core") for depth in (70, 3000)),
    (b'{"a":' * 1200 + b'"core"' + b"}" * 1200, "core"),
    *(
        (b'{"message":"m","time":%b}' % moment, {"message": "m", "timestamp_missing": True})
        for moment in (b"1e300", b'"0000-00-00T00:00:00Z"', b"[]", b"9" * 400)
    ),
    (b"{1:2}", {"message": "{1:2}"}),
    (b'{"a":undefined}', {"message": '{"a":undefined}'}),
    *((text, {"message": text.decode()}) for text in (b"7", b"null", b"[1,2]")),
    (b'{"message":"%b"}' % LONG.encode(), "word word"),
    (b'{"message":"%b"}' % (b", " * 40_000), ", , "),
    (b'{"a":[%b1]}' % (b"1," * 40_000), None),
    (b'{"message":"%b"}' % (b"x" * QUEUE_BYTES), None),
]
TRUNCATED_LINES: list[tuple[bytes, Expected]] = [(b'{"a":"cut', {"message": '{"a":"cut'}), (b"text]", "text]")]
TEXT_EVENTS: list[tuple[bytes, Expected]] = [
    (b"\xff \xed\xa0\xbd", {"message": r"\xff \xed\xa0\xbd"}),
    (b'{"a":"\\ud83d"}', "ud83d"),
    (b"[" * 3000, "[[["),
    (LONG.encode(), "word word"),
]
SYSLOG_EVENTS: list[tuple[bytes, Expected]] = [
    *TEXT_EVENTS,
    (b"<999>Nov 24 14:49:01 web app: core", "core"),
    (b"<13>Feb 31 25:61:61 web app[%b]: core" % (b"9" * 5000), "core"),
    (b"<13>1 0000-00-00T00:00:00Z web app - - - core", "core"),
    (b"<13>1 9999-12-31T23:59:60.999999999999-99:99 web app - - - core", "core"),
    (b'<13>1 - \xff app - - [a\xff b="\\] core', "core"),
]
FLUENT_EVENTS: list[tuple[bytes, Expected]] = [
    (entry(Raw(b"\xa4\xff\xed\xa0\xbd")), {"a": r"\xff\xed\xa0\xbd"}),
    (entry([math.nan, -math.inf, (1 << 64) - 1]), {"a": ["NaN", "-Infinity", (1 << 64) - 1]}),
    (entry({1: "x", "1": "y", None: "z", (1, 2): "w"}), {"a.1_": "x", "a.1": "y", "a.None": "z", "a.[1, 2]": "w"}),
    (entry(Raw(b"\x81" * 60 + b"\xa1\\" + b"\x01" * 60)), {"message": "m"}),
    (entry(Ext(7, b"\xff")), {"a": [7, "/w=="]}),
    *((entry(Raw(b"\x91" * depth + b"\xa4core")), "core") for depth in (70, 1000)),
    *((encode([moment, {"log": "m"}]), {"timestamp": SECONDS * 1000}) for moment in (SECONDS * 1000, SECONDS * 10**9)),
    (encode(["2026-11-24T14:49:01Z", {"log": "m"}]), {"timestamp": SECONDS * 1000}),
    *(
        (encode([moment, {"log": "m"}]), {"message": "m", "timestamp_missing": True, "timestamp_": text})
        for moment, text in ((-1, "-1"), (-2, "-2"), (math.nan, "NaN"), ("soon", "soon"), (Ext(0, b""), '[0,""]'))
    ),
    (encode([SECONDS, "text"]), {"message": "text", "timestamp": SECONDS * 1000}),
    (encode([SECONDS, None]), {"message": "null"}),
    (entry(LONG), "word word"),
    (entry([1] * 40_000), None),
    (entry("x" * QUEUE_BYTES), None),
]
NO_ENTRIES: list[tuple[bytes, Expected]] = [(encode(7), {"message": "7"}), (encode([1, {}, 3]), "[1,{},3]")]
OTLP_JSON_EVENTS: list[tuple[bytes, Expected]] = [
    (rb'{"body":{"stringValue":"cut \ud83d"},"severityNumber":17}', {"message": r"cut \ud83d", "severity": "error"}),
    (otlp_attribute(b'{"stringValue":"\xff"}'), {"message": "m", "a": r"\xff"}),
    (otlp_attribute(b'{"doubleValue":NaN}'), {"message": "m", "a": "NaN"}),
    (otlp_attribute(b'{"intValue":%b}' % (b"9" * 5000)), {"a": "9" * 5000}),
    (otlp_attribute(b'{"bytesValue":"?"}'), {"message": "m", "a": "?"}),
    (otlp_attribute(b"7"), {"a": "7"}),
    (b'{"attributes":[{"key":1,"value":{"intValue":2}},3]}', {"1": 2, "attributes": "3"}),
    *(
        (otlp_attribute(b'{"arrayValue":{"values":[' * depth + b'{"stringValue":"core"}' + b"]}}" * depth), "core")
        for depth in (70, 1000)
    ),
    (b'{"timeUnixNano":"-5"}', {"timestamp_missing": True, "timestamp_": "-5"}),
    (b'{"timeUnixNano":"soon","body":1}', {"timestamp_missing": True, "timeUnixNano": "soon", "message": "1"}),
    (b'{"traceId":"q80Z"}', {"trace_id": "q80Z"}),
    (b"null", {"message": "null"}),
    (b'{"body":{"stringValue":"%b"}}' % LONG.encode(), "word word"),
    (otlp_attribute(b'{"arrayValue":{"values":[%b{}]}}' % (b"{}," * 40_000)), None),
    (otlp_attribute(b'{"stringValue":"%b"}' % (b"x" * QUEUE_BYTES)), None),
]
PROTOBUF_EVENTS: list[tuple[bytes, Expected]] = [
    (field(5, field(1, b"\xff\xed\xa0\xbd")), {"message": r"\xff\xed\xa0\xbd"}),
    (protobuf_attribute(b"\x21" + struct.pack("<d", math.nan)), {"a": "NaN"}),
    (protobuf_attribute(b"\x18" + b"\xff" * 9 + b"\x01"), {"a": -1}),
    *((protobuf_attribute(nested_protobuf(depth)), "core") for depth in (66, 1000)),
    (b"\x09" + b"\xff" * 8, {"timestamp": ((1 << 64) - 1) // 10**6}),
    (field(1, b"core"), "core"),
    (field(5, field(1, b"core!"))[:-1], "core"),
    (field(5, field(1, LONG.encode())), "word word"),
    (protobuf_attribute(field(5, field(1, b"") * 40_000)), None),
    (field(5, field(1, b"x" * QUEUE_BYTES)), None),
]


def posting(media_type: str, body: Callable[[list[bytes]], bytes], *, is_gzip: bool = False) -> Callable[..., int]:
    def send(listener: Listening, events: list[bytes]) -> int:
        data, headers = (gzip.compress(body(events)), {"content_encoding": "gzip"}) if is_gzip else (body(events), {})
        response = listener.post(data, media_type, "/v1/logs", **headers)
        assert response.status == 200, response
        if "protobuf" in media_type:
            return int(ExportLogsServiceResponse.FromString(response.body).partial_success.rejected_log_records)
        counts = json.loads(response.body)
        return int(counts.get("rejected") or counts.get("partialSuccess", {}).get("rejectedLogRecords", 0))

    return send


def forwarding(request: Callable[[list[bytes]], bytes]) -> Callable[..., None]:
    def send(listener: Listening, events: list[bytes]) -> None:
        with listener.connect() as sender:
            sender.sendall(request(events))
            assert decode(sender.recv(100)) == {"ack": "c"}

    return send


def as_messages(entries: list[bytes]) -> bytes:
    """Only the last asks for an acknowledgement."""
    head = encode("app")
    return (
        b"".join(b"\x93" + head + each[1:] for each in entries[:-1]) + b"\x94" + head + entries[-1][1:] + encode(CHUNK)
    )


def over_tcp(frame: Callable[[bytes], bytes]) -> Callable[..., None]:
    def send(listener: Listening, events: list[bytes]) -> None:
        with listener.connect() as sender:
            sender.sendall(b"".join(map(frame, events)))

    return send


def over_udp(listener: Listening, events: list[bytes]) -> None:
    with socket.socket(type=socket.SOCK_DGRAM) as sender:
        for event in events:
            sender.sendto(event, ("127.0.0.1", listener.port))


class Encoding(NamedTuple):
    """`send` returns the number of rejected events, if the protocol tells it."""

    kind: type[ListenerSource]
    scheme: str
    ordinary: Callable[[bytes], bytes]
    events: list[tuple[bytes, Expected]]
    send: Callable[[Listening, list[bytes]], int | None]


CHUNK = {"chunk": "c"}
HTTP = HttpSource, "http", b'{"message":"%b"}'.__mod__
FORWARD = ForwardSource, "tcp", lambda text: encode([SECONDS, {"log": text.decode()}])
OTLP_JSON = b'{"resourceLogs":[{"resource":%b,"scopeLogs":[{"scope":null,"logRecords":[%b]}]}]}'
ENCODINGS = {
    "json": Encoding(*HTTP, JSON_EVENTS, posting("application/json", lambda each: b"[%b]" % b",\n".join(each))),
    "ndjson": Encoding(*HTTP, JSON_EVENTS + TRUNCATED_LINES, posting("application/x-ndjson", b"\n".join, is_gzip=True)),
    "concatenated": Encoding(
        *HTTP, [each for each in JSON_EVENTS if each[0].startswith(b"{")], posting("application/json", b"".join)
    ),
    "text": Encoding(HttpSource, "http", bytes, TEXT_EVENTS, posting("text/plain", b"\n".join)),
    "msgpack": Encoding(
        HttpSource, "http", FORWARD[2], FLUENT_EVENTS + NO_ENTRIES, posting("application/msgpack", b"".join)
    ),
    "otlp-json": Encoding(
        OtlpSource,
        "http",
        b'{"body":{"stringValue":"%b"}}'.__mod__,
        OTLP_JSON_EVENTS,
        posting("application/json", lambda each: OTLP_JSON % (b"{}", b",".join(each))),
    ),
    "otlp-protobuf": Encoding(
        OtlpSource,
        "http",
        lambda text: field(5, field(1, text)),
        PROTOBUF_EVENTS,
        posting(
            "application/x-protobuf",
            lambda records: field(1, field(2, b"".join(field(2, each) for each in records))),
            is_gzip=True,
        ),
    ),
    "message": Encoding(*FORWARD, FLUENT_EVENTS, forwarding(as_messages)),
    "forward": Encoding(
        *FORWARD, FLUENT_EVENTS + NO_ENTRIES, forwarding(lambda each: encode(["app", list(map(Raw, each)), CHUNK]))
    ),
    "packed": Encoding(
        *FORWARD,
        FLUENT_EVENTS + NO_ENTRIES,
        forwarding(lambda each: encode(["app", gzip.compress(b"".join(each)), CHUNK | {"compressed": "gzip"}])),
    ),
    "syslog-lines": Encoding(SyslogSource, "tcp", bytes, SYSLOG_EVENTS, over_tcp(b"%b\n".__mod__)),
    "syslog-counted": Encoding(
        SyslogSource, "tcp", bytes, SYSLOG_EVENTS, over_tcp(lambda each: b"%d <13>%b" % (len(each) + 4, each))
    ),
    "syslog-udp": Encoding(SyslogSource, "udp", bytes, SYSLOG_EVENTS, over_udp),
}
PARSED = {"text", "otlp-protobuf", "packed"}  # the other encodings vary these


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "parser"),
    [
        *(pytest.param(name, {}, id=name) for name in ENCODINGS),
        *(
            pytest.param(
                name, {"parser": "auto"}, id=f"{name}-parsed", marks=() if name in PARSED else pytest.mark.prove
            )
            for name in ENCODINGS
        ),
    ],
)
def test_an_irregular_event_never_costs_its_batch(name: str, parser: dict[str, str]) -> None:
    kind, scheme, ordinary, events, send = ENCODINGS[name]
    limits = {"queue_max_bytes": str(QUEUE_BYTES), "record_max_bytes": "16384", **parser}
    limits |= {"request_max_bytes": "300000", "ack_timeout_ms": "60000"} if scheme == "http" else {}
    with listening(kind, scheme, **limits) as listener:
        for event, expected in events:
            start = len(listener.values)
            rejected_before = listener.counts["rejected_events"]
            reported = send(listener, [ordinary(b"before"), event, ordinary(b"after")])
            wait_until(lambda: any(value["message"] == "after" for value in listener.values[start:]))  # noqa: B023
            first, *middle, _ = listener.values[start:]
            rejected = listener.counts["rejected_events"] - rejected_before
            assert (first["message"], rejected) == ("before", expected is None), event[:80]
            assert reported in (None, rejected)
            if isinstance(expected, dict):
                assert [{name: value.get(name) for name in expected} for value in middle] == [expected], event[:80]
            else:
                assert expected in json.dumps(middle) if expected else not middle, event[:80]
    assert listener.counts["rejected_requests"] == listener.counts["failed_connections"] == 0


@pytest.mark.parametrize(
    ("body", "messages"),
    [
        (b'{\n "message": "cut \\ud83d",\n "a": NaN\n}', [r"cut \ud83d"]),
        (b'{"message":"cut\n{"message":"b"}', ['{"message":"cut', "b"]),
        (b'[1]\n"b"', ["[1]", "b"]),
    ],
)
def test_an_irregular_first_line_does_not_hide_the_form_of_the_body(body: bytes, messages: list[str]) -> None:
    with listening(HttpSource, "http", ack_timeout_ms="60000") as listener:
        assert listener.post(body).status == 200
    assert [value["message"] for value in listener.values] == messages


def test_an_irregular_resource_keeps_its_records() -> None:
    resource = rb'{"attributes":[{"key":"name","value":{"stringValue":"\ud83d"}}]}'
    with listening(OtlpSource, "http", ack_timeout_ms="60000") as listener:
        assert listener.post(OTLP_JSON % (resource, b"{},{}"), "application/json", "/v1/logs").status == 200
    assert [value["resource.name"] for value in listener.values] == [r"\ud83d"] * 2


def test_valid_json_is_split_as_by_a_decoder_and_needs_no_repair() -> None:
    rng = random.Random(7)

    def value(depth: int) -> Any:
        text = "".join(rng.choices('\\"[]{},: u😀\n', k=rng.randrange(6)))
        inner = [value(depth + 1) for _ in range(rng.randrange(4) * (depth < 3))]
        return rng.choice([text, 1.5e-7, -3, None, inner, {f"{text}{index}": each for index, each in enumerate(inner)}])

    for _ in range(200):
        values = [value(0) for _ in range(rng.randrange(4))]
        text = json.dumps(values, indent=rng.choice([None, 1]), ensure_ascii=rng.random() < 0.5).encode()
        assert list(map(json.loads, lenient_json.elements(text))) == values
        assert list(lenient_json.values(text + b" " + text)) == [text, text]
        assert repaired(text, 64) == text


@pytest.mark.parametrize(
    ("first", "media_type"),
    [("[INFO] started", "application/json"), ("[1] 4711", "application/json"), ('[{"cut', "application/x-ndjson")],
)
def test_a_first_line_that_begins_with_a_bracket_does_not_cost_the_others(first: str, media_type: str) -> None:
    with listening(HttpSource, "http") as listener:
        assert listener.post(first.encode() + b'\n{"message":"a"}\n', media_type).status == 200
    assert [value["message"] for value in listener.values] == [first, "a"]


@pytest.mark.parametrize(
    ("charset", "codec"), [("ISO-8859-1", "latin-1"), ("utf-16", "utf-16"), ("ISO-8859-1", "utf-8")]
)
def test_text_that_is_not_utf8_is_read_in_its_charset(charset: str, codec: str) -> None:
    with listening(HttpSource, "http") as listener:
        listener.post("café\nb".encode(codec), f"text/plain; charset={charset}")
    assert [value["message"] for value in listener.values] == ["café", "b"]


def test_a_body_may_be_compressed_with_deflate() -> None:
    with listening(HttpSource, "http") as listener:
        url = f"http://127.0.0.1:{listener.port}/"
        headers = {"Content-Encoding": "deflate"}
        urllib.request.urlopen(urllib.request.Request(url, zlib.compress(b"a"), headers), timeout=60).close()
    assert [value["message"] for value in listener.values] == ["a"]
