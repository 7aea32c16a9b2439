"""Clients of other languages tell one story (tests/interop/clients/README.md); what they saw is checked here.

TEST_BROKER=apache-kafka runs them on the oracle.
"""

from __future__ import annotations

import json
import uuid

import pytest

from tests.support import foreign
from tests.support.brokers.process import BrokerProcess
from tests.support.clients.libraries import Confluent
from tests.support.scale import only_in_prove

pytestmark = pytest.mark.external

COUNT = 200
CODECS = ("none", "gzip", "snappy", "lz4", "zstd")
# What a client says about a time behind the last record: nothing, or the end.
BEYOND = (-1, 5)
GROUP = {"owned": [2, 2], "read": 120, "alone": 4, "committed": 120}
ASSIGNORS = ("RangeAssignor", "RoundRobinAssignor", "StickyAssignor", "CooperativeStickyAssignor")


def told(name: str, broker: BrokerProcess) -> tuple[dict[str, object], str]:
    """The client's story on topics of its own, and the prefix of their names."""
    prefix = f"{name}-{uuid.uuid4().hex[:8]}"
    story = json.loads(foreign.run(name, broker.bootstrap, prefix))
    assert story.pop("partitions") == 4
    codecs = story.pop("codecs")
    assert set(codecs) >= {"none", "gzip", "snappy", "lz4"}
    assert codecs == dict.fromkeys(codecs, COUNT)
    # What one wrote, another reads.
    for codec in codecs:
        assert len(Confluent(broker.bootstrap).consume(f"{prefix}-{codec}", COUNT)) == COUNT
    return story, prefix


@pytest.mark.parametrize("name", ["kafkajs", "platformatic", "franz-go", "kafka-go"])
def test_clients_of_other_languages_use_groups_and_offsets_by_time(name: str, broker: BrokerProcess) -> None:
    story, _ = told(name, broker)
    third, beyond = story.pop("by_time")
    assert (third, beyond in BEYOND) == (2, True)
    assert story == {**GROUP, "deleted": True}


@pytest.mark.parametrize("name", [*only_in_prove("java-4.3.1"), "java-4.4.0"])
def test_the_java_client_works_with_each_assignor(name: str, broker: BrokerProcess) -> None:
    story, _ = told(name, broker)
    assert story == {"by_time": [2, -1], "groups": dict.fromkeys(ASSIGNORS, GROUP), "deleted": True}


@pytest.mark.prove
def test_rskafka_sees_the_expected_end_offsets(broker: BrokerProcess) -> None:
    story, _ = told("rskafka", broker)
    assert story == {"ends": [0, COUNT]}
