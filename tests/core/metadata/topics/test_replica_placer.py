"""Placement: round robin, and its refusals."""

from __future__ import annotations

from collections import Counter

from hypothesis import given
from hypothesis import strategies as st

from moldau.core.base.errors import ErrorCode, Refusal
from moldau.core.metadata.image.metadata_image import BrokerImage
from moldau.core.metadata.topics.replica_placer import assignment_problem, place
from moldau.core.protocol.stored.metadata import FenceBrokerRecord
from tests.support.metadata.images import replayed, with_brokers

INCLUDES = "The manual partition assignment includes"


def brokers(count: int, fenced: frozenset[int] = frozenset()) -> list[BrokerImage]:
    return [BrokerImage(id=id, epoch=0, fenced=id in fenced) for id in range(1, count + 1)]


def test_one_broker_leads_everything() -> None:
    assert place(brokers(1), partitions=3, factor=1, start=17) == [[1], [1], [1]]


def test_nearly_full_brokers_are_used_only_for_the_factor_or_a_rack() -> None:
    assert {id for replicas in place(brokers(3), partitions=6, factor=2, start=0, avoided={2}) for id in replicas} == {
        1,
        3,
    }
    assert {id for replicas in place(brokers(3), partitions=6, factor=3, start=0, avoided={2}) for id in replicas} == {
        1,
        2,
        3,
    }
    racks = [BrokerImage(id=id, epoch=0, fenced=False, rack=rack) for id, rack in enumerate("aab", 1)]
    assert all(3 in replicas for replicas in place(racks, partitions=6, factor=2, start=0, avoided={3}))


def test_leaders_are_placed_round_robin() -> None:
    placed = place(brokers(3), partitions=4, factor=1, start=1)
    assert placed == [[2], [3], [1], [2]]


def test_placement_fails_if_all_brokers_are_fenced() -> None:
    refused = place(brokers(2, frozenset({1, 2})), partitions=1, factor=1, start=0)
    assert isinstance(refused, Refusal)
    assert refused.code == ErrorCode.INVALID_REPLICATION_FACTOR
    assert refused.message == "All brokers are currently fenced, or have all their log directories cordoned."


def test_placement_fails_with_fewer_brokers_than_replicas() -> None:
    refused = place(brokers(2), partitions=1, factor=3, start=0)
    assert isinstance(refused, Refusal)
    assert refused.message == (
        "The target replication factor of 3 cannot be reached because only 2 broker(s) are registered "
        "or some brokers have all their log directories cordoned."
    )


@given(st.integers(1, 7), st.integers(1, 40), st.integers(0, 1 << 32), st.data())
def test_placements_are_even_and_sound(count: int, partitions: int, start: int, data: st.DataObject) -> None:
    factor = data.draw(st.integers(1, count))
    fenced = frozenset(data.draw(st.sets(st.integers(1, count), max_size=count - 1)))
    placed = place(brokers(count, fenced), partitions, factor, start)
    assert isinstance(placed, list)
    assert len(placed) == partitions
    for replicas in placed:
        assert len(replicas) == len(set(replicas)) == factor
        assert replicas[0] not in fenced
    led = Counter(replicas[0] for replicas in placed)
    assert max(led.values()) - min(led.values() if len(led) == count - len(fenced) else [0]) <= 1


@given(st.lists(st.integers(1, 3), min_size=2, max_size=4), st.integers(0, 1 << 32), st.data())
def test_replicas_are_spread_over_racks(sizes: list[int], start: int, data: st.DataObject) -> None:
    """As many racks as there are replicas, or all racks."""
    racks = {10 * rack + number: f"rack{rack}" for rack, size in enumerate(sizes) for number in range(size)}
    factor = data.draw(st.integers(1, len(racks)))
    placed = place(
        [BrokerImage(id=id, epoch=0, fenced=False, rack=rack) for id, rack in racks.items()], 20, factor, start
    )
    assert isinstance(placed, list)
    for replicas in placed:
        assert len(set(replicas)) == factor
        assert len({racks[replica] for replica in replicas}) == min(factor, len(sizes))


def test_equal_racks_get_equal_shares() -> None:
    racks = [BrokerImage(id=id, epoch=0, fenced=False, rack="abc"[id % 3]) for id in range(9)]
    placed = place(racks, partitions=90, factor=3, start=5)
    assert isinstance(placed, list)
    assert set(Counter(replicas[0] for replicas in placed).values()) == {10}
    shares = Counter(replica for replicas in placed for replica in replicas)
    assert max(shares.values()) - min(shares.values()) <= 6


def test_a_fenced_broker_follows_only_where_its_rack_has_no_other() -> None:
    placed = place(brokers(4, frozenset({4})), partitions=12, factor=3, start=0)
    assert isinstance(placed, list)
    assert all(4 not in replicas for replicas in placed)


def test_a_broker_that_is_about_to_stop_gets_nothing() -> None:
    leaving = BrokerImage(id=3, epoch=0, fenced=False, in_controlled_shutdown=True)
    placed = place([*brokers(2), leaving], partitions=6, factor=2, start=0)
    assert isinstance(placed, list)
    assert all(3 not in replicas for replicas in placed)


def test_a_manual_assignment_is_validated() -> None:
    image = with_brokers((1, 2))
    image = replayed(image, [FenceBrokerRecord(id=2, epoch=image.brokers[2].epoch)])
    assert assignment_problem(image, 0, [2, 1], 2) is None
    assert assignment_problem(image, index=0, replicas=[], factor=1) == f"{INCLUDES} an empty replica list."
    assert assignment_problem(image, 0, [1, 1], 2) == f"{INCLUDES} the broker 1 more than once."
    assert assignment_problem(image, 0, [1, 9], 2) == f"{INCLUDES} broker 9, but no such broker is registered."
    assert assignment_problem(image, 0, [1], 2) == (
        f"{INCLUDES} a partition with 1 replica(s), but this is not consistent with previous partitions, "
        "which have 2 replica(s)."
    )
    assert assignment_problem(image, 7, [2], 1) == (
        "All brokers specified in the manual partition assignment for partition 7 are fenced or in controlled shutdown."
    )
