"""`BulkReader.read_current`: fresh data with one Fetch per call, in an incremental fetch session."""

from __future__ import annotations

import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from confluent_kafka import Producer

from moldau.client.config import Connection
from moldau.client.consumer.bulk_reader import BulkReader, OffsetOutOfRange
from moldau.client.consumer.fetch_session import ConsumerFetchSession
from moldau.client.net.broker_connection import BrokerConnection
from moldau.core.protocol.messages.fetch import FetchRequest, FetchResponse
from tests.support.brokers.in_process import InProcessBroker
from tests.support.waiting import readable, wait_until
from tests.support.wire.topic_admin import make_topic

BUSY = ("orders", 0)
QUIET = ("orders", 1)


class ObservedReader:
    """A reader of two partitions that gets one batch per partition and response, and the fetches that it has sent."""

    def __init__(self, broker: InProcessBroker) -> None:
        address = f"127.0.0.1:{broker.port}"
        make_topic(address, "orders", 2)
        self.broker = broker
        self.sessions = broker.broker.handling.services.fetch_sessions  # type: ignore[union-attr]
        self.producer = Producer({"bootstrap.servers": address})
        self.producer.list_topics("orders", 30)
        self.reader = BulkReader(Connection.build(address, ""), partition_max_bytes=100)
        self.reader.seek({BUSY: 0, QUIET: 0})
        self.fetches: list[FetchRequest] = []
        self.links: set[BrokerConnection] = set()

    def write(self, value: bytes, partition: int = 0) -> None:
        self.producer.produce("orders", value, partition=partition)
        assert self.producer.flush(30) == 0

    def read(self) -> list[list[bytes | None]]:
        return [[record.value for record in part.records()] for part in self.reader.read_current(10.0)]

    def pass_records(self, count: int) -> None:
        """Write records to the busy partition, and read each before the next is written."""
        for number in range(count):
            self.write(b"%d" % number)
            assert self.read() == [[b"%d" % number]]


@pytest.fixture
def observed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[ObservedReader]:
    send = BrokerConnection.send
    with InProcessBroker(tmp_path) as broker:
        observed = ObservedReader(broker)

        def recording(link: BrokerConnection, request: Any, version: int | None = None) -> Any:
            if isinstance(request, FetchRequest):
                observed.fetches.append(request)
                observed.links.add(link)
            return send(link, request, version)

        monkeypatch.setattr(BrokerConnection, "send", recording)
        with observed.reader:
            yield observed


def test_each_call_sends_one_fetch_that_names_only_changed_partitions(observed: ObservedReader) -> None:
    observed.pass_records(3)
    assert [[part.partition for part in fetch.topics[0].partitions] for fetch in observed.fetches] == [[0, 1], [0], [0]]


def test_an_omitted_partition_is_known_to_be_empty_until_it_gets_a_record(observed: ObservedReader) -> None:
    observed.pass_records(3)
    since_ms = observed.reader.empty_at_ms[QUIET] + 1
    wait_until(lambda: time.time_ns() // 1_000_000 >= since_ms, "the clock has advanced")
    observed.pass_records(1)
    assert observed.reader.empty_at_ms[QUIET] >= since_ms
    assert observed.reader.has_caught_up(QUIET, since_ms)
    observed.write(b"a", 1)
    assert observed.read() == [[b"a"]]
    assert set(observed.reader.empty_at_ms) == {BUSY}
    assert observed.reader.timed_ends[QUIET][0] == 1


def test_a_backlog_is_prefetched_and_its_end_is_joined_with_newer_records(observed: ObservedReader) -> None:
    observed.write(b"a")
    observed.write(b"b")
    assert observed.read() == [[b"a"]]
    assert readable(list(observed.links), 10)
    observed.write(b"c")
    assert observed.read() == [[b"b", b"c"]]
    assert len(observed.fetches) == 3


def test_seek_and_forget_take_effect_in_a_session(observed: ObservedReader) -> None:
    observed.pass_records(3)
    observed.reader.seek({BUSY: 2, QUIET: 0})  # the offsets that the broker already knows
    assert observed.read() == [[b"2"]]
    assert observed.reader.drained() == {BUSY, QUIET}
    observed.reader.forget([QUIET])
    observed.write(b"a", 1)
    observed.pass_records(1)
    assert observed.sessions.partitions == 1
    assert observed.reader.empty_at_ms == {}
    observed.reader.seek({QUIET: 0})
    assert observed.read() == [[b"a"]]


def test_an_evicted_session_is_replaced_and_closing_frees_it(observed: ObservedReader) -> None:
    observed.pass_records(2)
    observed.broker.on_loop(lambda: observed.sessions.remove(observed.fetches[-1].session_id))
    observed.pass_records(2)
    assert [fetch.session_epoch for fetch in observed.fetches] == [0, 1, 2, 0, 1]
    observed.reader.close()
    wait_until(lambda: len(observed.sessions) == 0, "the session is closed")


def test_an_error_is_raised_after_the_data_that_came_with_it(observed: ObservedReader) -> None:
    observed.reader.seek({QUIET: 7})
    observed.pass_records(1)
    with pytest.raises(OffsetOutOfRange):
        observed.read()


def test_no_fetch_waits_longer_than_the_call(observed: ObservedReader) -> None:
    assert observed.reader.read_current(0.01) == []
    assert max(fetch.max_wait_ms for fetch in observed.fetches) <= 10


@pytest.mark.parametrize(
    ("response", "next_epoch", "is_unchanged"),
    [
        (FetchResponse(session_id=7), 1, True),
        (FetchResponse(session_id=7, throttle_time_ms=5), 1, False),
        (FetchResponse(session_id=0), 0, False),
    ],
    ids=["granted", "throttled", "not granted"],
)
def test_what_an_empty_response_means(response: FetchResponse, next_epoch: int, is_unchanged: bool) -> None:
    session = ConsumerFetchSession(lambda _: None, 100)
    request = FetchRequest()
    session.fill_request(request, {}, incremental=True)
    session.accept(response)
    assert session.omits_only_unchanged(response) == is_unchanged
    session.fill_request(request, {}, incremental=True)
    assert request.session_epoch == next_epoch
    session.fill_request(request, {}, incremental=True)  # the response was lost
    assert request.session_epoch == 0
