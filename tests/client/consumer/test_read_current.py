"""`BulkReader.read_current`: fresh data with one Fetch per call, in an incremental fetch session."""

from __future__ import annotations

import select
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
from tests.support.waiting import wait_until
from tests.support.wire.topic_admin import make_topic

BUSY = ("orders", 0)
QUIET = ("orders", 1)


class Rig:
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
def rig(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Rig]:
    send = BrokerConnection.send
    with InProcessBroker(tmp_path) as broker:
        rig = Rig(broker)

        def recording(link: BrokerConnection, request: Any, version: int | None = None) -> Any:
            if isinstance(request, FetchRequest):
                rig.fetches.append(request)
                rig.links.add(link)
            return send(link, request, version)

        monkeypatch.setattr(BrokerConnection, "send", recording)
        with rig.reader:
            yield rig


def test_each_call_sends_one_fetch_that_names_only_changed_partitions(rig: Rig) -> None:
    rig.pass_records(3)
    assert [[part.partition for part in fetch.topics[0].partitions] for fetch in rig.fetches] == [[0, 1], [0], [0]]


def test_an_omitted_partition_is_known_to_be_empty_until_it_gets_a_record(rig: Rig) -> None:
    rig.pass_records(3)
    since_ms = rig.reader.empty_at_ms[QUIET] + 1
    wait_until(lambda: time.time_ns() // 1_000_000 >= since_ms, "the clock has advanced")
    rig.pass_records(1)
    assert rig.reader.empty_at_ms[QUIET] >= since_ms
    assert rig.reader.has_caught_up(QUIET, since_ms)
    rig.write(b"a", 1)
    assert rig.read() == [[b"a"]]
    assert set(rig.reader.empty_at_ms) == {BUSY}
    assert rig.reader.timed_ends[QUIET][0] == 1


def test_a_backlog_is_prefetched_and_its_end_is_joined_with_newer_records(rig: Rig) -> None:
    rig.write(b"a")
    rig.write(b"b")
    assert rig.read() == [[b"a"]]
    assert select.select(list(rig.links), [], [], 10)[0]
    rig.write(b"c")
    assert rig.read() == [[b"b", b"c"]]
    assert len(rig.fetches) == 3


def test_seek_and_forget_take_effect_in_a_session(rig: Rig) -> None:
    rig.pass_records(3)
    rig.reader.seek({BUSY: 2, QUIET: 0})  # the offsets that the broker already knows
    assert rig.read() == [[b"2"]]
    assert rig.reader.drained() == {BUSY, QUIET}
    rig.reader.forget([QUIET])
    rig.write(b"a", 1)
    rig.pass_records(1)
    assert rig.sessions.partitions == 1
    assert rig.reader.empty_at_ms == {}
    rig.reader.seek({QUIET: 0})
    assert rig.read() == [[b"a"]]


def test_an_evicted_session_is_replaced_and_closing_frees_it(rig: Rig) -> None:
    rig.pass_records(2)
    rig.broker.on_loop(lambda: rig.sessions.remove(rig.fetches[-1].session_id))
    rig.pass_records(2)
    assert [fetch.session_epoch for fetch in rig.fetches] == [0, 1, 2, 0, 1]
    rig.reader.close()
    wait_until(lambda: len(rig.sessions) == 0, "the session is closed")


def test_an_error_is_raised_after_the_data_that_came_with_it(rig: Rig) -> None:
    rig.reader.seek({QUIET: 7})
    rig.pass_records(1)
    with pytest.raises(OffsetOutOfRange):
        rig.read()


def test_no_fetch_waits_longer_than_the_call(rig: Rig) -> None:
    assert rig.reader.read_current(0.01) == []
    assert max(fetch.max_wait_ms for fetch in rig.fetches) <= 10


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
