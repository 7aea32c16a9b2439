"""The same groups before Apache Kafka's own assignors, in one JVM: ours are as balanced, and move no more."""

from __future__ import annotations

import json
import random
from typing import Any

import pytest

from moldau.core.coordinators.group.assignors import AssignorMember, Partitions
from moldau.core.coordinators.group.assignors.ranges import RangeAssignor
from moldau.core.coordinators.group.assignors.uniform import UniformAssignor
from tests.support import requirements
from tests.support.peer import run_source

pytestmark = pytest.mark.external

CASES = 1500
TOPICS = [number.to_bytes(16, "big") for number in range(1, 9)]
ASSIGNORS = {each.name: each for each in (UniformAssignor(), RangeAssignor())}

Case = tuple[str, dict[str, AssignorMember], dict[bytes, int]]


def group(seed: random.Random) -> Case:
    """A group some time after its last assignment: members have come and gone, topics have grown."""
    topics = {topic: seed.randint(1, 20) for topic in seed.sample(TOPICS, seed.randint(1, len(TOPICS)))}
    alike = seed.random() < 0.5

    def member(number: int) -> AssignorMember:
        some = topics if alike else seed.sample(sorted(topics), seed.randint(1, len(topics)))
        return AssignorMember(topics=frozenset(some), instance_id=f"i{number}" if seed.random() < 0.2 else None)

    members = {f"{seed.getrandbits(40):x}": member(number) for number in range(seed.randint(1, 12))}
    before = ASSIGNORS["uniform"].assign(members, topics) if seed.random() < 0.8 else {}
    staying = {
        name: AssignorMember(topics=each.topics, owned=before.get(name, {}), instance_id=each.instance_id)
        for name, each in members.items()
        if seed.random() < 0.8
    }
    coming = {f"{seed.getrandbits(40):x}": member(20 + number) for number in range(seed.randint(not staying, 3))}
    grown = {topic: count + seed.choice([0, 0, 5]) for topic, count in topics.items()}
    return seed.choice(sorted(ASSIGNORS)), staying | coming, grown


def written(case: Case) -> dict[str, Any]:
    assignor, members, topics = case
    return {
        "assignor": assignor,
        "partitions": {int.from_bytes(topic, "big"): count for topic, count in topics.items()},
        "members": {
            name: {
                "topics": [int.from_bytes(topic, "big") for topic in each.topics],
                "owned": {int.from_bytes(topic, "big"): sorted(owned) for topic, owned in each.owned.items()},
                "instance": each.instance_id,
            }
            for name, each in members.items()
        },
    }


def read(answer: dict[str, dict[str, list[int]]]) -> dict[str, Partitions]:
    return {
        name: {int(topic).to_bytes(16, "big"): frozenset(each) for topic, each in topics.items() if each}
        for name, topics in answer.items()
    }


def sizes(assigned: dict[str, Partitions]) -> list[int]:
    return sorted(sum(map(len, each.values())) for each in assigned.values())


def unevenness(assigned: dict[str, Partitions]) -> int:
    return sum(size * size for size in sizes(assigned))


def moved(members: dict[str, AssignorMember], assigned: dict[str, Partitions]) -> int:
    """How many partitions members lose."""
    return sum(
        len(partitions - assigned[name].get(topic, frozenset()))
        for name, each in members.items()
        for topic, partitions in each.owned.items()
    )


def test_assignments_are_about_as_even_and_as_sticky_as_those_of_kafka() -> None:
    requirements.need_peer()
    requirements.need("javac")
    seed = random.Random(848)
    cases = [group(seed) for _ in range(CASES)]
    answers = json.loads(run_source("Assigning.java", stdin=json.dumps([written(case) for case in cases])))
    moves = [0, 0]
    for (assignor, members, topics), answer in zip(cases, answers, strict=True):
        ours = ASSIGNORS[assignor].assign(members, topics)
        theirs = read(answer)
        if assignor == "range":
            assert ours == theirs
        elif len({each.topics for each in members.values()}) == 1:
            assert sizes(ours) == sizes(theirs)
            assert moved(members, ours) <= moved(members, theirs)
        else:
            # Neither looks for the best of all, and where several are as good they may choose differently.
            assert unevenness(ours) <= unevenness(theirs) + 2
            moves[0] += moved(members, ours)
            moves[1] += moved(members, theirs)
    assert 0 < moves[0] <= moves[1]
