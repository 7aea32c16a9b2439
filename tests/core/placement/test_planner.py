"""The planner's goals one by one, and random clusters against plain checks."""

from collections import Counter
from random import Random

import pytest
from msgspec.structs import replace

from moldau.core.placement.layout import COMBINED_REASON, Layout
from moldau.core.placement.model import Broker, BrokerState, Goal, Mobility, Partition, Tolerances
from moldau.core.placement.planner import plan
from tests.support.call_counter import calls_in
from tests.support.scale import seed_range

MB = 1_000_000


def brokers(count, **states):
    return [Broker(id, state=states.get(f"b{id}", BrokerState.ACTIVE)) for id in range(1, count + 1)]


def topic(name, *replicas, **fields):
    return [Partition(name, index, tuple(ids), **fields) for index, ids in enumerate(replicas)]


def applied(partitions, moves):
    after = {(move.topic, move.partition): move.after for move in moves}
    return [replace(part, replicas=after.get((part.topic, part.index), part.replicas)) for part in partitions]


def totals(partitions, weight=lambda part: 1):
    sums = Counter()
    for part in partitions:
        sums.update(dict.fromkeys(part.replicas, weight(part)))
    return sums


def test_a_balanced_cluster_stays_as_it_is():
    assert plan(brokers(2), topic("t", (1, 2), (2, 1))).moves == []


def test_a_new_broker_gets_its_share_of_each_topic():
    partitions = topic("empty", *[(1,), (2,)] * 6) + topic("large", *[(1,), (2,)] * 3, size=10 * MB)
    result = plan(brokers(3), partitions)
    assert Counter(move.topic for move in result.moves) == {"empty": 4, "large": 2}
    assert result.copied_bytes == 20 * MB
    assert result.moves[0].reason.endswith("has 3 replicas of the topic, and broker 3 has 0")


def test_the_smallest_replica_evens_out_a_count():
    partitions = [Partition("t", index, (1,), size) for index, size in enumerate((300, 100, 200))]
    assert plan(brokers(2), partitions).copied_bytes == 100


@pytest.mark.parametrize(("field", "goal"), [("size", Goal.BYTES), ("traffic", Goal.TRAFFIC)])
def test_heavy_partitions_are_swapped_where_the_counts_are_even(field, goal):
    weights = {(1,): 10 * MB, (2,): MB}
    partitions = [Partition("t", n, ids, **{field: weights[ids]}) for n, ids in enumerate([(1,), (1,), (2,), (2,)])]
    moves = plan(brokers(2), partitions).moves
    assert [move.goal for move in moves] == [goal, goal]
    assert totals(applied(partitions, moves), lambda part: getattr(part, field)) == {1: 11 * MB, 2: 11 * MB}


def test_a_difference_within_the_tolerance_moves_nothing():
    partitions = [Partition(f"t{n}", 0, (1 + n % 2,), (108 if n % 2 else 92) * MB) for n in range(40)]
    assert plan(brokers(2), partitions).moves == []
    assert plan(brokers(2), partitions, Tolerances(load=0.05)).moves != []


@pytest.mark.parametrize("state", [BrokerState.CORDONED, BrokerState.DOWN])
def test_a_broker_that_is_cordoned_or_down_keeps_what_it_has_and_gets_nothing(state):
    partitions = topic("t", *[(1,)] * 6, (2,), (3,))
    moves = plan(brokers(3, b2=state, b3=BrokerState.LEAVING), partitions).moves
    assert [(move.before, move.after, move.reason) for move in moves] == [((3,), (1,), "broker 3 is leaving")]


def test_a_small_disk_is_not_overfilled():
    nodes = [Broker(1, disk_bytes=1000 * MB, used_bytes=44 * MB), Broker(2, disk_bytes=16 * MB)]
    assert plan(nodes, topic("t", *[(1,)] * 8, size=5_500_000)).copied_bytes == 11 * MB
    leaving = [replace(nodes[0], state=BrokerState.LEAVING), nodes[1]]
    assert "t-2 has 5.2 MiB, and no broker" in plan(leaving, topic("t", *[(1,)] * 3, size=5_500_000)).impossible[0]


@pytest.mark.parametrize(("disks", "moves"), [(1, 1), (3, 0)])
def test_a_replica_must_fit_on_one_disk(disks, moves):
    nodes = [Broker(1, disk_bytes=1000 * MB, used_bytes=140 * MB), Broker(2, disk_bytes=180 * MB, disks=disks)]
    assert len(plan(nodes, topic("t", (1,), (1,), size=70 * MB)).moves) == moves


def test_a_full_disk_is_relieved_with_the_smallest_replica_that_is_enough():
    nodes = [Broker(1, disk_bytes=100 * MB, used_bytes=86 * MB), Broker(2, disk_bytes=100 * MB, used_bytes=50 * MB)]
    partitions = [Partition(f"t{size}", 0, (1,), size * MB) for size in (1, 7, 20)]
    safety = Tolerances(evens_out=False)
    (move,) = plan(nodes, partitions, safety).moves
    assert (move.topic, move.reason) == ("t7", "the disk of broker 1 is 86 % full")
    assert plan([replace(nodes[0], releasing_bytes=7 * MB), nodes[1]], partitions, safety).moves == []
    stuck = plan([nodes[0], replace(nodes[1], used_bytes=79 * MB)], partitions, safety)
    assert (stuck.moves, len(stuck.warnings)) == ([], 1)


def test_brokers_that_share_a_full_disk_are_still_evened_out():
    nodes = [Broker(id, disk_bytes=100_000 * MB, used_bytes=88_000 * MB) for id in (1, 2)]
    assert len(plan(nodes, topic("t", *[(1,)] * 4, size=MB)).moves) == 2


def test_replicas_of_one_rack_are_spread():
    nodes = [Broker(1, "a"), Broker(2, "a"), Broker(3, "b")]
    (move,) = plan(nodes, topic("t", (1, 2))).moves
    assert (3 in move.after, move.goal) == (True, Goal.RACKS)


def test_leaders_are_spread_without_copies():
    result = plan(brokers(2), topic("t", *[(1, 2)] * 4, size=MB))
    assert ([move.after for move in result.moves], result.copied_bytes) == ([(2, 1), (2, 1)], 0)


def test_too_few_brokers_are_named():
    assert plan(brokers(2), topic("t", (1,), factor=3)).impossible == [
        "t-0 needs 3 brokers, but only these can host it: 1, 2"
    ]
    (problem,) = plan(brokers(2, b1=BrokerState.LEAVING), topic("t", (1,), hosts=(1,))).impossible
    assert "only these support its configs" in problem


@pytest.mark.parametrize("limit", [{"hosts": (1,)}, {"avoided": (2,)}, {"mobility": Mobility.REQUIRED}])
def test_partitions_that_may_not_move_count_as_load(limit):
    moves = plan(brokers(2), topic("fixed", *[(1,)] * 4, **limit) + topic("free", (1,))).moves
    assert [(move.topic, move.after) for move in moves] == [("free", (2,))]


def random_cluster(seed):
    """Its racks are equally large, if it has any."""
    random = Random(seed)
    racks, per_rack = random.choice([(1, random.randint(3, 9)), (3, random.randint(1, 3)), (2, random.randint(2, 4))])
    nodes = [Broker(id, f"r{id % racks}") for id in range(racks * per_rack)]
    partitions = []
    for name in range(random.randint(1, 12)):
        factor = random.randint(1, 3)
        scale = random.choice([0, 1, 10, 100]) * MB
        hosts = random.sample(range(len(nodes) + 1), random.randint(3, len(nodes)))  # the last one is gone
        for index in range(random.choice([1, 2, 6, 25])):
            loads = (int(scale * random.lognormvariate(0, 0.7)) for _ in range(2))
            partitions.append(Partition(f"t{name}", index, tuple(random.sample(hosts, factor)), *loads))
    return nodes, partitions, racks


@pytest.mark.parametrize("seed", seed_range("plans", test=20, prove=5000))
def test_a_random_cluster_ends_safe_even_and_at_rest(seed):
    nodes, partitions, racks = random_cluster(seed)
    result = plan(nodes, partitions)
    after = applied(partitions, result.moves)
    assert result.impossible == []
    for old, new in zip(partitions, after, strict=True):
        assert len(set(new.replicas)) == len(old.replicas)
        assert max(new.replicas) < len(nodes)
        assert len({id % racks for id in new.replicas}) == min(racks, len(new.replicas))
    for name in {part.topic for part in after}:
        counts = totals([part for part in after if part.topic == name])
        assert max(counts.values()) - min(counts[node.id] for node in nodes) <= 1, name
    assert plan(nodes, after).moves == []


def test_the_work_grows_with_the_partitions_and_not_faster():
    def calls(count):
        partitions = topic("t", *([1 + (index + step) % 3 for step in range(3)] for index in range(count)))
        return calls_in(lambda: plan(brokers(5), partitions))

    assert calls(800) < 6 * calls(200)


def test_partitions_that_lack_the_same_brokers_are_one_problem():
    assert plan(brokers(3, b3=BrokerState.GONE), topic("t", *[(1, 2, 3)] * 12)).impossible == [
        "t-0 needs 3 brokers, but only these can host it: 1, 2. The same applies to 11 other partitions"
    ]


def test_a_reason_names_no_broker_that_the_replica_only_passed_in_planning():
    layout = Layout(brokers(4), topic("t", (1,)), Tolerances())
    layout.replace(0, 1, 4, Goal.TOPIC_COUNT, "broker 4 has 0")
    layout.replace(0, 4, 2, Goal.BYTES, "broker 4 would have more")
    assert [(move.after, move.reason) for move in layout.moves()] == [((2,), COMBINED_REASON)]
