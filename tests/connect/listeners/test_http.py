"""HttpSource, and the HTTP that it shares with OtlpSource."""

from __future__ import annotations

import gzip
import json
import random
import socket
import ssl
import tracemalloc
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

import pytest

from moldau.connect.listeners.http import HttpSource
from tests.support.apps.listener_rig import listening, post, rest_of
from tests.support.security.certificates import Site
from tests.support.waiting import wait_until

HEAD = b"POST / HTTP/1.1\r\nHost: x\r\nContent-Type: text/plain\r\n"


@pytest.mark.parametrize(
    ("media_type", "body"),
    [
        ("application/json", b'[{"message": "a"}, "b"]'),
        ("application/json; charset=utf-8", b'{"msg":"a"}\n{"msg":"b"}'),
        ("application/x-ndjson", b'{"message":"a"}\r\n\n"b"\n'),
        ("application/x-www-form-urlencoded", b' [ {"message":"a"},\n{"message":"b"}]'),
        ("text/plain", b"a\r\nb\n"),
        (None, b"a\nb"),
    ],
)
def test_each_body_format_is_accepted_plain_or_gzipped(media_type: str | None, body: bytes) -> None:
    with listening(HttpSource, "http") as listener:
        response = listener.post(body, media_type)
        assert (response.status, response.body) == (200, b'{"accepted":2}')
        members = gzip.compress(body[:3]) + gzip.compress(body[3:])
        assert listener.post(iter([members[:9], members[9:]]), media_type, content_encoding="gzip").status == 200
        assert [value["message"] for value in listener.values] == ["a", "b"] * 2


def test_a_record_has_the_fields_of_the_object_and_of_its_parsed_message() -> None:
    event = {"time": "2026-11-24T14:49:01Z", "level": "WARN", "message": "user=ann", "http": {"status": 429}}
    with listening(HttpSource, "http", parser="logfmt") as listener:
        listener.source.node = "a"
        listener.post(json.dumps(event | {"sender": "forged"}, indent=2))
    assert listener.values == [
        {"timestamp": 1795531741000, "severity": "warning", "message": "user=ann", "sender": "127.0.0.1", "node": "a"}
        | {"level": "WARN", "http.status": 429, "sender_": "forged", "user": "ann"}
    ]


def test_https_accepts_only_the_configured_bearer_tokens(tmp_path: Path) -> None:
    site = Site(tmp_path)
    tls = ssl.create_default_context(cafile=site.ca)
    with listening(HttpSource, "https", tokens="old, new", ssl_keystore_location=site.broker) as listener:
        for given, status in (("", 401), ("Bearer", 401), ("Bearer ne", 401), ("Basic new", 401), ("bearer new", 200)):
            assert post(listener.port, b"x" * 100_000, "text/plain", tls=tls, authorization=given).status == status
    assert len(listener.values) == 1


def test_a_bad_request_is_rejected_as_a_whole() -> None:
    cases: list[tuple[bytes, dict[str, str], int, str]] = [
        (b'{"a":', {}, 400, "not valid JSON"),
        (b'[\n{"a":1},\n{"a":2}', {}, 400, "not valid JSON"),
        (b"[" * 5000, {}, 400, "not valid JSON"),
        (b'{"a":[' + b"{}," * 20_000 + b"{}]}", {}, 413, "values"),
        (b"[" + b"{}," * 20_000 + b"{}]", {}, 413, "queue.max.bytes"),
        (b" " * 3_000_000, {}, 413, "request.max.bytes=100000"),
        (b"{}", {"content_encoding": "gzip"}, 400, "gzip"),
        (gzip.compress(b"{}")[:-4], {"content_encoding": "gzip"}, 400, "incomplete"),
        (b"{}", {"content_encoding": "br"}, 415, "gzip"),
        (b"{}", {"media_type": "image/png"}, 415, "Content-Type"),
        (b"{}", {"origin": "https://example.org"}, 403, "browser"),
    ]
    with listening(HttpSource, "http", request_max_bytes="100000", queue_max_bytes="65536") as listener:
        for body, headers, status, why in cases:
            response = listener.post(body, **headers)
            assert (response.status, why in json.loads(response.body)["message"]) == (status, True), response
        assert listener.post(iter([b" " * 60_000] * 2)).status == 413
        assert listener.post(b"[]").status == 200
    assert listener.values == []


def test_a_full_request_of_small_events_may_exceed_the_queue() -> None:
    with listening(HttpSource, "http", request_max_bytes="200000", queue_max_bytes="65536") as listener:
        response = listener.post(b'{"a":1,"b":2,"c":3,"d":4,"message":"paid"}\n' * 3000, "application/x-ndjson")
    assert (response.status, len(listener.values)) == (200, 3000)


def test_a_gzip_bomb_is_not_expanded() -> None:
    bomb = gzip.compress(bytes(2_000_000)) * 400
    with listening(HttpSource, "http", request_max_bytes="1000000") as listener:
        tracemalloc.start()
        try:
            assert listener.post(bomb, content_encoding="gzip").status == 413
            assert tracemalloc.get_traced_memory()[1] < 20_000_000
        finally:
            tracemalloc.stop()


def test_pipelining_and_expect_continue_are_supported() -> None:
    with listening(HttpSource, "http") as listener, listener.connect() as sender:
        sender.sendall(HEAD + b"Content-Length: 1\r\nExpect: 100-continue\r\n\r\n")
        assert sender.recv(100).startswith(b"HTTP/1.1 100")
        sender.sendall(b"aHEAD / HTTP/1.1\r\nHost: x\r\n\r\n")
        found = rest_of(sender)
    assert (found.count(b"HTTP/1.1 200"), found.count(b"HTTP/1.1 405"), found.endswith(b"\r\n\r\n")) == (1, 1, True)
    with listening(HttpSource, "http") as listener, listener.connect() as sender:
        sender.sendall(HEAD + b"Content-Length: 1\r\n\r\na" + HEAD + b"Connection: close\r\nContent-Length: 1\r\n\r\nb")
        assert rest_of(sender).count(b"HTTP/1.1 200") == 2


def test_without_commits_senders_are_told_to_retry() -> None:
    with listening(HttpSource, "http", ack_timeout_ms="20") as listener:
        listener.commits.clear()
        response = listener.post(b"a", "text/plain")
        assert (response.status, response.headers["retry-after"], listener.server.queue.size) == (503, "1", 0)
    with listening(HttpSource, "http", queue_max_bytes="65536", ack_timeout_ms="60000") as listener:
        listener.commits.clear()
        with ThreadPoolExecutor() as pool:
            waiting = [pool.submit(listener.post, b"a" * 40_000, "text/plain") for _ in range(2)]
            wait_until(lambda: not listener.server.queue.has_room)
            response = listener.post(b"b", "text/plain")
            assert (response.status, response.headers["retry-after"]) == (429, "1")
            assert not any(each.done() for each in waiting)
            listener.commits.set()
        assert [each.result().status for each in waiting] == [200, 200]


def test_large_requests_beyond_the_budget_take_turns() -> None:
    body = b'{"message":"a"' + b" " * 600_000 + b"}"
    with listening(HttpSource, "http", queue_max_bytes="65536") as listener, ThreadPoolExecutor(6) as pool:
        assert {each.status for each in pool.map(listener.post, [body] * 6)} == {200}


def test_a_slow_sender_is_disconnected() -> None:
    with listening(HttpSource, "http", request_timeout_ms="50") as listener, listener.connect() as sender:
        sender.sendall(HEAD + b"Content-Length: 9\r\n\r\na")
        assert rest_of(sender) == b""
        assert (listener.counts["timed_out_connections"], listener.values) == (1, [])


@pytest.mark.slow
def test_mutated_requests_never_break_the_listener() -> None:
    rng = random.Random(3)
    body = b'[{"time":1795531741,"level":3,"a":{"b":[1e308,"\\ud83d\\ude00"]}},"text"]'
    valid = b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n%b" % (len(body), body)
    with listening(HttpSource, "http") as listener:
        for _ in range(200):
            request = bytearray(valid)
            for _ in range(rng.randint(1, 3)):
                request[rng.randrange(len(request))] = rng.choice(b'\0\xff\r\n"\\{[9e- ')
            with listener.connect() as sender, suppress(OSError):
                sender.sendall(request + rng.choice([b"", b"", b"x" * 40_000]))
                sender.shutdown(socket.SHUT_WR)
                assert rest_of(sender)[:10] in (b"", b"HTTP/1.1 2", b"HTTP/1.1 4")
        assert listener.post(body).status == 200
    assert listener.counts["failed_connections"] == 0


@pytest.mark.parametrize("date", [1795531741.25, "2026-11-24T14:49:01.250000Z"])
def test_fluent_bits_json_has_the_time_and_the_message_of_its_event(date: float | str) -> None:
    event = {"date": date, "log": "ERROR no", "time": "2026-11-24 23:49:01"}
    with listening(HttpSource, "http", timezone="UTC") as listener:
        listener.post(json.dumps([event], separators=(",", ":")))
    common = {"timestamp": 1795531741250, "severity": "error", "message": "ERROR no", "sender": "127.0.0.1"}
    assert listener.values == [common | event]
