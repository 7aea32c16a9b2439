"""Topics made and deleted over the wire, and awaited until they are served."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress

from confluent_kafka import KafkaException, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic, OffsetSpec

from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.client.model import PartitionKey
from tests.support.waiting import wait_until

PATIENCE_S = 30.0
TOPICS_AT_ONCE = 200


def make_topic(
    bootstrap: str,
    name: str,
    partitions: int = 1,
    configs: dict[str, str] | None = None,
    replicas: Sequence[Sequence[int]] | None = None,
) -> None:
    """Create a topic and wait until every partition is served. Raises KafkaException when it is refused.

    `replicas`: the brokers of each partition, its leader first; otherwise one broker that the cluster chooses.
    """
    admin = admin_client(bootstrap)
    where = {"replication_factor": 1} if replicas is None else {"replica_assignment": [list(each) for each in replicas]}
    topic = NewTopic(name, num_partitions=partitions, config=configs or {}, **where)
    admin.create_topics([topic])[name].result(PATIENCE_S)
    wait_until_served(bootstrap, name, partitions)


def make_topics(bootstrap: str, names: Sequence[str], configs: dict[str, str] | None = None) -> None:
    """Create topics of one partition each, and wait until all of them are served."""
    admin = admin_client(bootstrap)
    for start in range(0, len(names), TOPICS_AT_ONCE):
        some = names[start : start + TOPICS_AT_ONCE]
        topics = [NewTopic(name, num_partitions=1, replication_factor=1, config=configs or {}) for name in some]
        for made in admin.create_topics(topics).values():
            made.result(PATIENCE_S)
    _wait_until_served(bootstrap, [TopicPartition(name, 0) for name in names])


def wait_until_served(bootstrap: str, name: str, partitions: int) -> None:
    """Apache Kafka names the leader before that broker accepts the part; an offset look-up tells."""
    _wait_until_served(bootstrap, [TopicPartition(name, partition) for partition in range(partitions)])


def _wait_until_served(bootstrap: str, places: Sequence[TopicPartition]) -> None:
    def have_leaders() -> bool:
        with suppress(KafkaException):
            _ends(bootstrap, places)
            return True
        return False

    wait_until(have_leaders, state=lambda: _ends(bootstrap, places))


def delete_topic(bootstrap: str, name: str) -> None:
    admin = admin_client(bootstrap)
    admin.delete_topics([name])[name].result(PATIENCE_S)


def end_offsets(bootstrap: str, topic: str, partitions: int) -> list[int]:
    """The end offset of each partition. Raises KafkaException while one is not served."""
    return _ends(bootstrap, [TopicPartition(topic, partition) for partition in range(partitions)])


def _ends(bootstrap: str, places: Sequence[TopicPartition]) -> list[int]:
    latest = OffsetSpec.latest()  # type: ignore[no-untyped-call]
    admin = admin_client(bootstrap)  # to be kept until its answers are there
    answers = admin.list_offsets(dict.fromkeys(places, latest), request_timeout=PATIENCE_S)
    found = {(place.topic, place.partition): answer.result().offset for place, answer in answers.items()}
    return [found[place.topic, place.partition] for place in places]


def admin_client(bootstrap: str) -> AdminClient:
    """A client for one call: one that lives on would talk, and complain, while a test has its broker down."""
    return AdminClient({"bootstrap.servers": bootstrap, "log_level": 0})


def delete_records(connection: Connection, before: Mapping[PartitionKey, int]) -> None:
    Admin(connection).delete_records(before)
