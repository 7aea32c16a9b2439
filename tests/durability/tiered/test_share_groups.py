"""Share groups and lag metrics on records that are only in remote storage."""

import time

import pytest

from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.core.base.errors import ErrorCode
from moldau.core.coordinators.share.in_flight import ACCEPT, REJECT
from moldau.core.log.remote import download_cache
from moldau.core.metadata.configs import dead_letters
from moldau.core.protocol.batch import read_batches
from tests.support.brokers.ports import free_port
from tests.support.brokers.threaded_broker import ThreadedBroker
from tests.support.coordinators.share_queue import SETTINGS
from tests.support.deploy.metrics_scrape import Samples, ask
from tests.support.waiting import wait_until
from tests.support.wire.connection import Wire
from tests.support.wire.share_member import ShareMember, configure_group
from tests.support.wire.simple_requests import fetch_one, new_topic
from tests.support.workloads.tiered_topic import (
    FIRST_MS,
    PATIENCE_S,
    TIERED,
    TieredTopic,
    objects,
    tiered_settings,
    value_of,
)

pytestmark = pytest.mark.slow

RESET = "share.auto.offset.reset"
METRICS = "moldau.metrics.listener"


class TieredQueue:
    def __init__(self, broker, wire):
        self.broker = broker
        self.wire = wire
        self.topic = new_topic(wire, name="logs", **TIERED)
        self.log = TieredTopic(broker.bootstrap)

    def fill(self, count):
        self.log.write(range(count))
        self.log.wait_remote(count)

    def member(self, settings=None):
        configure_group(self.wire, "workers", {RESET: "earliest", **(settings or {})})
        return ShareMember(self.wire, "workers", self.topic).join()

    def metric(self, name):
        """The values of all its series."""
        page = Samples(ask("127.0.0.1", int(self.broker.configs[METRICS].rpartition(":")[2]), "/metrics").body)
        return [value for (found, _), value in page.values.items() if found == name]


@pytest.fixture
def folder(tmp_path):
    return tmp_path / "archive"


@pytest.fixture
def queue(tmp_path, folder):
    settings = {**tiered_settings(folder), **SETTINGS, METRICS: f"127.0.0.1:{free_port()}"}
    with ThreadedBroker(tmp_path / "node", settings) as broker, Wire(broker.host, broker.port) as wire:
        yield TieredQueue(broker, wire)


def accept_until(member, last_number):
    """The numbers of the records that the member gets."""
    numbers = []

    def has_last():
        acquired = member.fetch(wait_ms=500)
        batches = [batch for batch in read_batches(member.result.records or b"") if not batch.is_control]
        records = [record for batch in batches for record in batch.records()]
        for first, last, _ in acquired:
            numbers.extend(int(record.value[:6]) for record in records if first <= record.offset <= last)
            assert member.acknowledge(first, last, ACCEPT) == 0
        return last_number in numbers

    wait_until(has_last, "the last record is delivered")
    return numbers


def test_committed_remote_records_are_delivered_before_local_ones(queue):
    producer = queue.log.producer(**{"transactional.id": "writer"})
    producer.init_transactions(PATIENCE_S)
    for first, end in (0, producer.commit_transaction), (100, producer.abort_transaction):
        producer.begin_transaction()
        queue.log.write(range(first, first + 100), producer)
        end(PATIENCE_S)
    queue.log.write(range(200, 300))
    queue.log.wait_remote(250)
    queue.log.write([300])
    member = queue.member({"share.isolation.level": "read_committed"})
    assert accept_until(member, 300) == [*range(100), *range(200, 301)]


def test_by_duration_starts_among_the_remote_records(queue):
    queue.log.write(range(100))
    queue.log.write(range(600_000, 600_100))  # ten minutes later
    queue.log.wait_remote(200)
    age_s = int(time.time() - FIRST_MS / 1000) - 300
    member = queue.member({RESET: f"by_duration:PT{age_s}S"})
    assert accept_until(member, 600_099) == list(range(600_000, 600_100))


def test_a_dead_letter_has_a_copy_of_its_remote_record(queue):
    queue.fill(100)
    letters = new_topic(queue.wire, name="dlq.workers", **{dead_letters.ENABLE: "true"})
    member = queue.member({dead_letters.TOPIC: letters.name, "errors.deadletterqueue.copy.record.enable": "true"})
    assert member.fetch(1, strict=True) == [(0, 0, 1)]
    assert member.acknowledge(0, 0, REJECT) == 0
    (batch,) = read_batches(fetch_one(queue.wire, letters).records)
    assert [letter.value for letter in batch.records()] == [value_of(0)]
    assert queue.metric("moldau_sharegroup_lag") == [99]


@pytest.mark.parametrize("start", ["earliest", "by_duration:P1D"])
def test_a_missing_object_is_an_error_and_its_records_are_not_skipped(queue, folder, start, monkeypatch):
    monkeypatch.setattr(download_cache, "DAMAGED_RETRY_MS", download_cache.RETRY_MS)
    queue.fill(100)
    path = min(path for path in objects(folder) if path.name.endswith("0000.log"))
    content = path.read_bytes()
    path.unlink()
    member = queue.member({RESET: start})

    def fails():
        assert member.fetch(wait_ms=200) == []
        return member.result.error_code == ErrorCode.CORRUPT_MESSAGE

    wait_until(fails, "the member gets the error")
    path.write_bytes(content)
    assert accept_until(member, 99) == list(range(100))


def test_lag_in_seconds_is_the_age_of_the_remote_record(queue):
    queue.fill(100)
    queue.log.write([900_000])
    Admin(Connection.build(queue.broker.bootstrap, "")).commit("readers", {("logs", 0): 10})
    least_s = time.time() - FIRST_MS / 1000 - 1
    wait_until(lambda: queue.metric("moldau_consumergroup_lag_seconds"), "the age is known")
    assert queue.metric("moldau_consumergroup_lag_seconds")[0] >= least_s
