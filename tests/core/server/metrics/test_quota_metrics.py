"""Clients with quotas as metrics: who is shown, with which numbers."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from moldau.core.metadata.security.client_quotas import CONNECTION, FETCH, PRODUCE, REQUEST
from moldau.core.protocol.messages.alter_client_quotas import (
    AlterClientQuotasRequest,
    AlterClientQuotasResponse,
    AlterEntityData,
    AlterEntryData,
    OpData,
)
from moldau.core.server.metrics.quota_metrics import QuotaMetrics
from moldau.core.server.quotas.client_quotas import ClientQuotaManager
from tests.core.server.quotas.test_client_quotas import client, held_ms, with_quotas
from tests.support.brokers.in_process import InProcessBroker
from tests.support.deploy.metrics_scrape import Samples, samples
from tests.support.log.log_batches import make_batch
from tests.support.manual_clock import ManualClock
from tests.support.wire.simple_requests import new_topic, produce

RATE = "kafka_server_quota_byte_rate"
THROTTLE = "kafka_server_quota_throttle_time"
ALICE = {"resource": "Produce", "user": "alice", "clientId": ""}


def page_of(quotas: ClientQuotaManager | None, now_ms: int, series_max: int = 100) -> tuple[Samples, int]:
    clients = QuotaMetrics(quotas, series_max, now_ms)
    return Samples("".join(clients.pieces())), clients.left_out


def test_rates_and_throttle_times_are_exported_per_client() -> None:
    clock = ManualClock()
    quotas = with_quotas(
        {frozenset({("user", "alice")}): {PRODUCE: 100.0, FETCH: 10.0}, frozenset({("ip", None)}): {CONNECTION: 1.0}}
    )
    alice = client(quotas, "alice", "app", clock)
    assert held_ms(alice, 500) == 0
    held = held_ms(alice, 1500)
    assert held > 0
    assert quotas.may_connect("10.0.0.1", clock.monotonic_ms())
    quotas.read(("alice", "app"), 5000, 0, clock.monotonic_ms())
    page, _ = page_of(quotas, clock.monotonic_ms())
    assert page.get(RATE, **ALICE) == 200
    assert page.get(THROTTLE, **ALICE) == held
    assert page.get(RATE, **{**ALICE, "resource": "Fetch"}) == 500
    assert len(page.labels_of(RATE)) == len(page.labels_of(THROTTLE)) == 2


def test_a_request_quota_exports_throttle_time_and_no_byte_rate() -> None:
    quotas = with_quotas({frozenset({("client-id", "app")}): {REQUEST: 1.0}})
    assert client(quotas, "alice", "app").record_request_time(0, 2_000_000_000) > 0
    page, _ = page_of(quotas, 0)
    assert page.labels_of(RATE) == []
    assert page.get(THROTTLE, resource="Request", user="", clientId="app") == 1000


def test_an_idle_client_is_not_exported() -> None:
    clock = ManualClock()
    quotas = with_quotas({frozenset({("user", None)}): {PRODUCE: 10.0}})
    held_ms(client(quotas, "alice", "app", clock), 1)
    assert page_of(quotas, 0)[0].labels_of(RATE) == [ALICE]
    assert page_of(quotas, 60_000)[0].labels_of(RATE) == []
    assert page_of(None, 0)[0].kinds == {RATE: "gauge", THROTTLE: "gauge"}


def test_series_beyond_the_limit_are_left_out() -> None:
    quotas = with_quotas({frozenset({("client-id", None)}): {PRODUCE: 10.0}})
    for number in range(130):
        held_ms(client(quotas, "alice", str(number)), 1)
    page, left_out = page_of(quotas, 0, series_max=120)
    assert (len(page.labels_of(RATE)), left_out) == (120, 10)


@pytest.fixture
def broker(tmp_path: Path) -> Iterator[InProcessBroker]:
    with InProcessBroker(tmp_path) as running:
        yield running
        assert running.errors == []


def test_a_brokers_page_has_them(broker: InProcessBroker) -> None:
    with broker.connect() as wire:
        entry = AlterEntryData([AlterEntityData("user", "ANONYMOUS")], [OpData(PRODUCE, 1e6, False)])
        (altered,) = wire.call(AlterClientQuotasRequest([entry], False), AlterClientQuotasResponse, 1).entries
        assert altered.error_code == 0
        assert samples(broker).labels_of(RATE) == []
        produce(wire, new_topic(wire), make_batch())
        page = samples(broker)
    assert page.get(RATE, resource="Produce", user="ANONYMOUS", clientId="") > 0
