"""ForwardSource. Its requests are written with msgspec's MessagePack encoder, which the listener does not read with."""

from __future__ import annotations

import gzip
import hashlib
import random
import socket
import ssl
import struct
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
from msgspec import Raw
from msgspec.msgpack import Ext, decode, encode

from moldau.connect.listeners.forward import ForwardSource
from moldau.connect.listeners.message_pack import Reader, StreamSplitter
from moldau.connect.listeners.partial_lines import PartialLines, PartMarks
from tests.support.apps.listener_rig import Listening, listening, rest_of
from tests.support.apps.log_transforms import chain_of, one_by_one
from tests.support.scale import amount
from tests.support.security.certificates import Site
from tests.support.waiting import readable, wait_until

TIME = Ext(0, struct.pack(">II", 1795531741, 123_456_789))
ENTRY = [TIME, {"log": "ERROR no", "kubernetes": {"pod": "web"}}]
PACKED = encode(ENTRY)


def as_string(data: bytes) -> Raw:
    """As Fluentd writes binary data."""
    return Raw(b"\xdb" + struct.pack(">I", len(data)) + data)


def random_value(rng: random.Random, depth: int = 0) -> Any:
    size = rng.choice([0, 3, 17]) if depth < 2 else 0
    kinds = [
        lambda: rng.choice([None, True, False, 0.25, -rng.getrandbits(rng.randrange(1, 63))]),
        lambda: rng.getrandbits(rng.randrange(1, 65)),
        lambda: "ž" * rng.choice([0, 15, 16, 200, 200, 40_000 * (depth == 0)]),
        lambda: [random_value(rng, depth + 1) for _ in range(size)],
        lambda: {str(each): random_value(rng, depth + 1) for each in range(size)},
    ]
    return rng.choice(kinds)()


def test_values_survive_any_cut_of_the_stream() -> None:
    rng = random.Random(5)
    values = [random_value(rng) for _ in range(100)]
    data = b"".join(map(encode, values))
    stream = StreamSplitter(1 << 20)
    found = []
    at = 0
    while at < len(data):
        size = rng.choice([1, 2, 300])
        stream.buffer += data[at : at + size]
        at += size
        while stream.may_have_value and (value := stream.next_value()) is not None:
            found.append(Reader(value, 1 << 20).next_value())
    assert found == values


@pytest.mark.parametrize(
    ("middle", "options"),
    [
        (ENTRY, {}),
        ([[ENTRY]], {}),
        ([PACKED], {"size": 1}),
        ([as_string(PACKED)], {"compressed": "text"}),
        ([gzip.compress(PACKED[:5]) + gzip.compress(PACKED[5:])], {"compressed": "gzip"}),
        ([[[[TIME, {}], ENTRY[1]]]], {"fluent_signal": 0}),
    ],
)
def test_a_chunk_of_each_mode_is_acknowledged_after_its_commit(middle: list[Any], options: dict[str, Any]) -> None:
    with listening(ForwardSource, "tcp") as listener, listener.connect() as sender:
        listener.commits.clear()
        sender.sendall(encode(None) + encode(["app.web", *middle, options | {"chunk": "abc=="}]))
        wait_until(lambda: listener.server.queue.size > 0)
        with pytest.raises(BlockingIOError), socket.socket(fileno=socket.dup(sender.fileno())) as same:
            same.recv(1, socket.MSG_DONTWAIT)
        listener.commits.set()
        assert decode(sender.recv(100)) == {"ack": "abc=="}
        assert listener.values == [
            {"timestamp": 1795531741123, "severity": "error", "message": "ERROR no", "sender": "127.0.0.1"}
            | {"tag": "app.web", "kubernetes.pod": "web"}
        ]


def test_events_before_a_bad_request_are_kept() -> None:
    with listening(ForwardSource, "tcp") as listener, listener.connect() as sender:
        sender.sendall(encode(["a", 1795531741, {"log": as_string(b"\xff"), "x": float("inf")}]) + encode("no array"))
        assert rest_of(sender) == b""
        (value,) = listener.awaited(1)
    assert (value["timestamp"], value["message"], value["x"]) == (1795531741000, "\\xff", "Infinity")
    assert listener.counts["rejected_requests"] == 1


def test_the_handshake_over_tls_needs_the_shared_key(tmp_path: Path) -> None:
    site = Site(tmp_path)
    salt = b"\xff\x00salt"
    tls = ssl.create_default_context(cafile=site.ca)
    with listening(ForwardSource, "tls", shared_key="secret", ssl_keystore_location=site.broker) as listener:
        for key in (None, b"wrong", b"secret"):
            with tls.wrap_socket(listener.connect(), server_hostname="localhost") as sender:
                name, options = decode(sender.recv(1000))
                assert (name, options["auth"]) == ("HELO", "")
                end = options["nonce"].encode() + (key or b"")
                if key is not None:
                    digest = hashlib.sha512(salt + b"web" + end).hexdigest()
                    sender.sendall(encode(["PING", "web", as_string(salt), digest, "", ""]))
                    name, is_accepted, _, server, proof = decode(sender.recv(1000))
                    assert (name, is_accepted) == ("PONG", key == b"secret")
                    assert not is_accepted or proof == hashlib.sha512(salt + server.encode() + end).hexdigest()
                response = b""
                with suppress(OSError):
                    sender.sendall(encode(["a", *ENTRY, {"chunk": "1"}]))
                    response = sender.recv(100)
                assert response == (encode({"ack": "1"}) if key == b"secret" else b"")
    assert len(listener.values) == 1


def test_oversized_requests_end_the_connection_at_once() -> None:
    requests = [
        b"\x92\xa1a\xdb\xff\xff\xff\xff",
        b"\xdd\xff\xff\xff\xff",
        b"\x91" * 100_001,
        encode(["a", gzip.compress(bytes(1_000_000)), {"compressed": "gzip", "chunk": "1"}]),
        encode(["a", PACKED, {"compressed": "zstd", "chunk": "1"}]),
        encode(["a", PACKED, {"fluent_signal": 1, "chunk": "1"}]),
        encode(["a", PACKED, {"chunk": 1}]),
    ]
    with listening(ForwardSource, "tcp", request_max_bytes="100000", request_timeout_ms="600000") as listener:
        for request in requests:
            with listener.connect() as sender:
                sender.sendall(request)
                assert rest_of(sender) == b""
    assert (listener.counts["rejected_requests"], listener.values) == (len(requests), [])


def stored(listener: Listening, *request: Any) -> list[dict[str, Any]]:
    """Send a request with a chunk on a connection of its own, as Fluentd does."""
    with listener.connect() as sender:
        sender.sendall(encode([*request, {"chunk": "1"}]))
        assert decode(sender.recv(100)) == {"ack": "1"}
    return listener.values


def test_metrics_without_a_chunk_do_not_cost_the_logs_on_their_connection() -> None:
    with listening(ForwardSource, "tcp") as listener, listener.connect() as sender:
        sender.sendall(encode(["cpu", encode({"meta": {}}), {"fluent_signal": 1}]) + encode(["a", *ENTRY]))
        assert listener.messages(1) == ["ERROR no"]
    assert listener.counts["rejected_requests"] == 1


def test_the_rest_of_broken_packed_entries_is_kept_as_text() -> None:
    with listening(ForwardSource, "tcp") as listener:
        values = stored(listener, "a", PACKED + encode([1, {"log": "paid!"}])[:-1])
    assert [value["message"][-4:] for value in values] == ["R no", "paid"]


@pytest.mark.slow
@pytest.mark.parametrize("is_packed", [False, True])
def test_a_chunk_with_more_values_and_records_than_the_limits_is_stored_in_batches(is_packed: bool) -> None:
    entries = [[TIME, {"log": str(number), "a": 1, "b": 2}] for number in range(3000)]
    with listening(ForwardSource, "tcp", request_max_bytes="100000", queue_max_bytes="65536") as listener:
        sizes = []
        put = listener.server.queue.put
        listener.server.queue.put = lambda *args, **more: (
            put(*args, **more),
            sizes.append(listener.server.queue.size),
        )[0]
        values = stored(listener, "a", b"".join(map(encode, entries)) if is_packed else entries)
        assert [value["message"] for value in values] == list(map(str, range(3000)))
    assert max(sizes) < 2 * 65536


def test_by_default_a_request_may_be_a_full_chunk_of_fluentds_file_buffer() -> None:
    stream = StreamSplitter(ForwardSource("logs", {"topic": "logs"}).request_bytes)
    stream.buffer += b"\x93\xa1a\xdb" + struct.pack(">I", 256 << 20)
    assert stream.next_value() is None


@pytest.mark.parametrize("marker", [lambda seconds: Ext(0, struct.pack(">iI", seconds, 0)), int])
def test_the_group_markers_of_fluent_bit_are_no_events_and_lend_their_fields(marker: Any) -> None:
    group = {"resource": {"attributes": {"service.name": "shop"}}, "scope": {"name": "orders"}}
    entries = [[[marker(-1), {"schema": "otlp"}], group], [[TIME, {}], {"log": "in"}], [[marker(-2), {}], {}], ENTRY]
    with listening(ForwardSource, "tcp") as listener:
        inside, outside = stored(listener, "a", entries)
    assert (inside["resource.service.name"], inside["scope.name"]) == ("shop", "orders")
    assert (inside["message"], "scope.name" in outside, listener.counts["irregular_events"]) == ("in", False, 0)


@pytest.mark.parametrize("level", [{"severity_number": 18}, {"severity_text": "ERROR"}])
def test_an_opentelemetry_event_of_fluent_bit_has_its_severity_and_ids(level: dict[str, Any]) -> None:
    trace = bytes(range(120, 136))
    span = b"abcdefgh"
    metadata = {"otlp": {**level, "trace_id": trace, "span_id": span, "trace_flags": 0}}
    with listening(ForwardSource, "tcp") as listener:
        (value,) = stored(listener, "a", [[[TIME, metadata], {"log": "declined"}]])
    ids = {"trace_id": trace.hex(), "span_id": span.hex()}
    assert value.items() >= {"severity": "error", "message": "declined", **level, **ids}.items()
    assert value["metadata"] == {"otlp": metadata["otlp"] | ids}


def part(line: str, ordinal: int, text: bytes, *, is_last: bool = False) -> list[Any]:
    """An entry of Docker's logging driver."""
    marks = {"partial_message": "true", "partial_id": line, "partial_ordinal": str(ordinal)}
    return [TIME, {"log": as_string(text), "source": "stdout", **marks, "partial_last": str(is_last).lower()}]


def sent(listener: Listening, entries: list[Any]) -> socket.socket:
    """Send a chunk on a connection of its own, and return when the listener has queued its last entry."""
    sender = listener.connect()
    size = listener.server.queue.size
    count = len(listener.values)
    sender.sendall(encode(["web", [*entries, ENTRY], {"chunk": "1"}]))
    wait_until(lambda: len(listener.values) > count or listener.server.queue.size > size)
    return sender


def has_response(listener: Listening, sender: socket.socket) -> bool:
    with listener.connect() as other:  # a round trip, after which an earlier ack would have arrived
        other.sendall(encode("no request"))
        rest_of(other)
    return bool(readable([sender], 0))


def joined(listener: Listening) -> list[dict[str, Any]]:
    return [value for value in listener.values if "source" in value]


def test_dockers_parts_are_joined_over_connections_and_within_a_character() -> None:
    line = '{"msg": "5 €", "order": 7}'.encode()
    entries = part("a", 1, line[:12]), part("b", 2, b"two", is_last=True), part("a", 1, line[:12])
    with listening(ForwardSource, "tcp", parser="json", container_partial_wait_ms="600000") as listener:
        senders = [sent(listener, [entry]) for entry in entries]
        stored(listener, "web", [part("a", 2, line[12:], is_last=True), part("b", 1, b"one ")])
        for sender in senders:
            with sender:
                assert decode(sender.recv(100)) == {"ack": "1"}
    first, second = joined(listener)
    assert (first["message"], first["order"], first["source"], second["message"]) == ("5 €", 7, "stdout", "one two")
    assert ("partial_id" in first, listener.counts["incomplete_lines"]) == (False, 0)


def test_a_chunk_with_a_part_is_acknowledged_only_when_its_line_is_committed() -> None:
    listener_context = listening(ForwardSource, "tcp", container_partial_wait_ms="600000")
    with listener_context as listener, sent(listener, [part("a", 1, b"one ")]) as sender, listener.connect() as other:
        listener.awaited(1)
        wait_until(lambda: not listener.server.queue.size)
        assert not has_response(listener, sender)
        listener.commits.clear()
        other.sendall(encode(["web", *part("a", 2, b"two", is_last=True)]))
        wait_until(lambda: listener.server.queue.size > 0)
        assert not has_response(listener, sender)
        listener.commits.set()
        assert decode(sender.recv(100)) == {"ack": "1"}
        assert [value["message"] for value in joined(listener)] == ["one two"]


def test_a_parsed_piece_keeps_its_text_so_that_the_cut_can_be_masked() -> None:
    with listening(ForwardSource, "tcp", parser="logfmt") as listener:
        (value,) = stored(listener, "web", *part("a", 1, b"msg=paid to=ann@exam"))
    assert (value["message"], value["to"]) == ("msg=paid to=ann@exam", "ann@exam")


def test_a_sender_that_needs_an_ack_for_each_part_gets_it_stored_at_once(caplog: pytest.LogCaptureFixture) -> None:
    with listening(ForwardSource, "tcp", container_partial_wait_ms="600000") as listener:
        assert [value["message"] for value in stored(listener, "web", *part("a", 1, b"one "))] == ["one "]
        assert stored(listener, "web", *part("a", 2, b"two", is_last=True))[1]["message"] == "two"
    assert listener.counts["incomplete_lines"] == 2
    assert "fluentd-request-ack" in caplog.text


def test_redact_leaves_no_half_of_an_address_that_is_cut_between_acknowledged_parts() -> None:
    with listening(ForwardSource, "tcp") as listener:
        stored(listener, "web", *part("a", 1, b"mail to ann.miller@exa"))
        values = stored(listener, "web", *part("a", 2, b"mple.com was sent", is_last=True))
    messages = [value["message"] for value in one_by_one(chain_of("Redact"), values)]
    assert messages == ["mail to [REDACTED]", "[REDACTED] was sent"]


def test_a_part_that_is_resent_after_its_line_was_stored_is_only_acknowledged() -> None:
    first = part("a", 1, b"one ")
    last = part("a", 2, b"two", is_last=True)
    with listening(ForwardSource, "tcp") as listener:
        stored(listener, "web", [first, last])
        stored(listener, "web", [last])
        assert [value["message"] for value in stored(listener, "web", *last)] == ["one two"]


def test_a_stop_commits_and_acknowledges_the_parts_of_a_line() -> None:
    entries = [part("a", 1, b"one "), part("a", 2, b"two"), part("a", 4, b"four")]
    listener_context = listening(ForwardSource, "tcp", container_partial_wait_ms="600000")
    with listener_context as listener, sent(listener, entries) as sender:
        listener.server.drain()
        assert decode(sender.recv(100)) == {"ack": "1"}
        wait_until(lambda: not listener.server.holds_records)
        assert [value["message"] for value in joined(listener)] == ["one two", "four"]
    assert (listener.counts["incomplete_lines"], listener.counts["records_lost_at_stop"]) == (2, 0)


def test_parts_without_an_ack_that_a_stop_cannot_commit_are_counted() -> None:
    listener_context = listening(ForwardSource, "tcp", container_partial_wait_ms="600000")
    with listener_context as listener, listener.connect() as sender:
        listener.commits.clear()
        entries = [part("a", 1, b"one "), part("b", 1, b"one "), part("a", 2, b"two", is_last=True)]
        sender.sendall(encode(["web", entries]))
        wait_until(lambda: listener.server.queue.size > 0)
        listener.server.close()
    assert listener.counts["records_lost_at_stop"] == 2


def test_a_part_whose_rest_does_not_come_is_sent_alone() -> None:
    with listening(ForwardSource, "tcp", container_partial_wait_ms="1") as listener:
        assert [value["message"] for value in stored(listener, "web", [part("a", 1, b"one")])] == ["one"]
    with listening(ForwardSource, "tcp", container_partial_wait_ms="0") as listener:
        values = stored(listener, "web", [part("a", 1, b"one "), part("a", 2, b"two")])
        assert [value["message"] for value in values] == ["one two"]


def test_waiting_parts_have_bounded_memory_and_none_is_lost() -> None:
    lines = PartialLines(20_000, 1000)
    released = []
    for number in range(100):
        released += lines.add("x", PartMarks((str(number % 7),), number // 7 + 1, is_last=False), b"a" * 1000, b"")
        assert lines.size <= 20_000
    assert lines.advance(999) == lines.advance(1) == []
    assert b"".join(line.text for line in released + lines.advance(1)) == b"a" * 100_000
    assert lines.size == 0


@pytest.mark.slow
def test_mutated_requests_never_break_the_listener() -> None:
    rng = random.Random(6)
    count = amount("forward_mutations", test=100, prove=20_000)
    valid = [encode(["a", *middle, {"chunk": "1"}]) for middle in (ENTRY, [[ENTRY, ENTRY]], [PACKED])]
    with listening(ForwardSource, "tcp") as listener:
        for _ in range(count):
            request = bytearray(rng.choice(valid))
            for _ in range(rng.randint(1, 3)):
                request[rng.randrange(len(request))] = rng.randrange(256)
            with listener.connect() as sender, suppress(OSError):
                sender.sendall(request)
                sender.shutdown(socket.SHUT_WR)
                rest_of(sender)
    assert listener.counts["failed_connections"] == 0
    assert min(listener.counts["rejected_requests"], len(listener.values)) > count // 10


@pytest.mark.parametrize(
    ("fields", "timestamp", "kept"),
    [
        ({"time": "2026-11-24 23:49:01"}, 1795531741123, {"time": "2026-11-24 23:49:01"}),
        ({"Time": "2026-11-24 23:49:01"}, 1795531741123, {"Time": "2026-11-24 23:49:01"}),
        ({"timestamp": "2026-11-24 14:19:01"}, 1795531741123, {"timestamp_": "2026-11-24 14:19:01"}),
        ({"date": "2027-03-01T00:00:00Z"}, 1795531741123, {"date": "2027-03-01T00:00:00Z"}),
        ({"time": 1_500_000_000}, 1795531741123, {"time": 1_500_000_000}),
        ({"time": "2026-11-24 14:49:00"}, 1795531740000, {}),
        ({"time": "2026-11-23T14:49:01Z"}, 1795445341000, {}),
    ],
)
def test_only_a_sure_time_replaces_that_of_the_event(
    fields: dict[str, Any], timestamp: int, kept: dict[str, Any]
) -> None:
    with listening(ForwardSource, "tcp", timezone="UTC") as listener, listener.connect() as sender:
        sender.sendall(encode(["app", TIME, {"message": "up", **fields}]))
        (value,) = listener.awaited(1)
    assert (
        value
        == {"timestamp": timestamp, "severity": "plain", "message": "up", "sender": "127.0.0.1", "tag": "app"} | kept
    )
