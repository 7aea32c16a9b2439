"""Who has which limit, and who is held back."""

from __future__ import annotations

import math

import pytest

from moldau.core.config.quota_config import QuotaConfig
from moldau.core.metadata.image.metadata_image import QuotaEntity
from moldau.core.metadata.security.client_quotas import CONNECTION, FETCH, MUTATION, PRODUCE, REQUEST
from moldau.core.protocol.messages.fetch import FetchRequest
from moldau.core.protocol.messages.metadata import MetadataRequest
from moldau.core.protocol.messages.produce import ProduceRequest
from moldau.core.server.quotas.client_quotas import EXCEEDED, METERS_MAX, ClientMeters, ClientQuotaManager
from tests.support.manual_clock import ManualClock

WHO = ("alice", "app")

# Kafka's eight levels, the one that counts first before the others.
LEVELS: list[QuotaEntity] = [
    frozenset({("user", "alice"), ("client-id", "app")}),
    frozenset({("user", "alice"), ("client-id", None)}),
    frozenset({("user", "alice")}),
    frozenset({("user", None), ("client-id", "app")}),
    frozenset({("user", None), ("client-id", None)}),
    frozenset({("user", None)}),
    frozenset({("client-id", "app")}),
    frozenset({("client-id", None)}),
]


def with_quotas(quotas: dict[QuotaEntity, dict[str, float]], **config: int) -> ClientQuotaManager:
    made = ClientQuotaManager(QuotaConfig(**config))
    assert made.update(quotas)
    return made


def client(quotas: ClientQuotaManager, user: str, client_id: str, clock: ManualClock | None = None) -> ClientMeters:
    return ClientMeters(quotas, clock or ManualClock(), f"User:{user}", client_id)


def held_ms(client: ClientMeters, size: int, lately_ms: int = 0) -> int:
    """For how long a Produce of so many bytes holds its client back."""
    begun = client.begin(ProduceRequest(), size, lately_ms)
    return 0 if begun is None else begun[0]


def test_the_most_specific_quota_applies() -> None:
    for first in range(len(LEVELS)):
        quotas = with_quotas({entity: {PRODUCE: float(at)} for at, entity in enumerate(LEVELS) if at >= first})
        limit = quotas.limit(PRODUCE, *WHO)
        assert limit is not None
        assert limit[0] == first
        assert quotas.limit(FETCH, *WHO) is None


def test_clients_share_a_meter_according_to_the_quota_entity() -> None:
    per_user = with_quotas({frozenset({("user", "alice")}): {PRODUCE: 10.0}})
    assert held_ms(client(per_user, "alice", "one"), 100) == 0
    assert held_ms(client(per_user, "alice", "two"), 100) > 0
    per_client = with_quotas({frozenset({("client-id", None)}): {PRODUCE: 10.0}})
    assert held_ms(client(per_client, "alice", "one"), 100) == 0
    assert held_ms(client(per_client, "bob", "two"), 100) == 0


def test_requests_count_their_bytes_and_their_time() -> None:
    quotas = with_quotas({frozenset({("user", None)}): {PRODUCE: 10.0, REQUEST: 1.0}})
    alice = client(quotas, *WHO)
    bob = client(quotas, "bob", "app")
    begun = alice.begin(MetadataRequest(), 1000, 0)
    assert begun is not None
    assert begun[0] == 0
    assert held_ms(alice, 1000) == 90_000
    assert alice.record_request_time(90_000, 0) == 90_000
    assert bob.record_request_time(0, 10**9) == 1000


def test_begin_counts_a_request_and_returns_nothing_to_finish() -> None:
    quotas = with_quotas({frozenset({("user", "alice")}): {PRODUCE: 10.0}})
    alice = client(quotas, *WHO)
    assert alice.begin(ProduceRequest(), 50, 0) is None
    assert alice.begin(FetchRequest(), 50, 0) is None
    assert client(quotas, "bob", "app").begin(ProduceRequest(), 10**9, 0) is None
    assert held_ms(alice, 51) == 100, "and they did count"


def test_a_client_near_the_limit_is_throttled_by_the_current_time() -> None:
    clock = ManualClock()
    alice = client(with_quotas({frozenset({("user", None)}): {PRODUCE: 10.0}}), *WHO, clock)
    assert held_ms(alice, 50) == 0
    clock.advance(10_900)
    assert held_ms(alice, 50, 10_800) == 0
    clock.advance(100)
    assert held_ms(alice, 60, 10_900) == 900, "at the last tick the first 50 counted still"


def test_updating_quotas_changes_the_epoch() -> None:
    quotas = with_quotas({frozenset({("user", None)}): {PRODUCE: 10.0}})
    before = client(quotas, *WHO).epoch
    quotas.update({frozenset({("user", None)}): {PRODUCE: 20.0}})
    assert quotas.epoch != before


def test_records_beyond_the_rate_are_not_given() -> None:
    quotas = with_quotas({frozenset({("user", None)}): {FETCH: 10.0}})
    assert quotas.max_fetch_bytes(WHO) == 100
    assert quotas.read(WHO, 100, 0, 0) == 0
    assert quotas.read(WHO, 50, 0, 0) == 5000
    assert quotas.read(WHO, 50, 0, 0) == 5000, "what was not given does not count"
    assert quotas.read(WHO, 0, 0, 0) == 0
    assert quotas.read(WHO, 0, 7, 0) == 7, "who is held back already gets none"


@pytest.mark.parametrize("limit", [math.nan, math.inf])
def test_limits_that_are_no_numbers_limit_nobody(limit: float) -> None:
    quotas = with_quotas({entity: dict.fromkeys((PRODUCE, FETCH, MUTATION, REQUEST), limit) for entity in LEVELS})
    assert held_ms(client(quotas, *WHO), 1 << 40) == 0
    assert (quotas.max_fetch_bytes(WHO) or 0) > 1 << 40
    assert quotas.read(WHO, 1 << 40, 0, 0) == 0
    assert quotas.mutations(WHO, 0, strict=True).admit(1000) is None
    addresses = with_quotas({frozenset({("ip", None)}): {CONNECTION: limit}})
    assert all(addresses.may_connect("10.0.0.1", 0) for _ in range(100))


def test_an_idle_reader_gets_a_batch_larger_than_its_rate() -> None:
    quotas = with_quotas({frozenset({("user", None)}): {FETCH: 10.0}})
    assert quotas.read(WHO, 10**6, 0, 0) == 0
    assert quotas.read(WHO, 1, 0, 10_999) > 0
    assert quotas.read(WHO, 10**6, 0, 11_000) == 0


def test_partitions_beyond_the_rate_are_refused() -> None:
    quotas = with_quotas({frozenset({("user", None)}): {MUTATION: 1.0}})
    first = quotas.mutations(WHO, 0, strict=True)
    assert first.admit(13) is None, "as long as anything is left, it may be overdrawn"
    assert first.wait_ms == 0
    assert first.admit(1) is EXCEEDED
    assert first.wait_ms == 2000
    assert quotas.mutations(WHO, 1999, strict=True).admit(1) is EXCEEDED
    assert quotas.mutations(WHO, 2000, strict=True).admit(1) is None


def test_clients_that_do_not_know_the_refusal_are_held_back() -> None:
    quotas = with_quotas({frozenset({("user", None)}): {MUTATION: 1.0}}, mutation_samples=2, mutation_window_s=3)
    lenient = quotas.mutations(WHO, 0, strict=False)
    assert [lenient.admit(5), lenient.admit(5)] == [None, None]
    assert lenient.wait_ms == 4000
    assert with_quotas({frozenset({("user", "bob")}): {MUTATION: 1.0}}).mutations(WHO, 0, strict=True).admit(99) is None


def test_connection_rates_are_limited_per_address() -> None:
    quotas = with_quotas({frozenset({("ip", None)}): {CONNECTION: 1.0}, frozenset({("ip", "::1")}): {CONNECTION: 2.0}})
    assert sum(quotas.may_connect("10.0.0.1", 0) for _ in range(50)) == 10
    assert sum(quotas.may_connect("::1", 0) for _ in range(50)) == 20


@pytest.mark.parametrize(
    ("named", "host"),
    [
        ("localhost", "127.0.0.1"),
        ("2001:DB8:0:0:0:0:0:1", "2001:db8::1"),
        ("a.example", "a.example"),
        ("fe80::1", "fe80::1%eth0"),
    ],
)
def test_an_address_counts_however_it_is_written(named: str, host: str) -> None:
    quotas = with_quotas({frozenset({("ip", named)}): {CONNECTION: 1.0}})
    assert sum(quotas.may_connect(host, 0) for _ in range(50)) == 10
    assert all(quotas.may_connect("10.0.0.1", 0) for _ in range(50))


@pytest.mark.slow
def test_clients_with_ever_new_names_take_no_more_memory() -> None:
    quotas = with_quotas({frozenset({("client-id", None)}): {FETCH: 10.0, MUTATION: 1.0}})
    for number in range(METERS_MAX * 2 + 1):
        quotas.metered(FETCH, ("alice", str(number)), 0)
        quotas.read(("alice", str(number)), 1, 0, 0)
        quotas.mutations(("alice", str(number)), 0, strict=True).admit(1000)
    assert len(quotas._meters) == len(quotas._buckets) == 1


def test_removing_all_quotas_ends_throttling() -> None:
    quotas = with_quotas({frozenset({("user", None)}): {PRODUCE: 10.0}})
    assert not quotas.update({})
    assert held_ms(client(quotas, *WHO), 10**9) == 0
    assert quotas.may_connect("::1", 0)
