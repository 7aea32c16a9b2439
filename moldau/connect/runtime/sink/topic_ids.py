"""Detects that a sink's topic was recreated. The sink's offsets are then meaningless."""

from __future__ import annotations

from confluent_kafka import KafkaException

from moldau.client.admin.admin_client import Admin
from moldau.client.consumer.topic_ids import TopicIdWatch
from moldau.connect.records import TopicPartition
from moldau.connect.runtime.tasks import ConnectorTaskFailed
from moldau.core.base.errors import ErrorCode, MoldauError

_RESTORE_ID = "moldau.remote.restore.topic.id"


class SinkTopicRecreated(MoldauError):
    """Raised when a topic was recreated while a sink read it. The restarted task reads it from the start."""


class SinkTopicIds(TopicIdWatch):
    """Stops a task whose topic was replaced."""

    def check(self) -> None:
        """Raise SinkTopicRecreated if a topic's id has changed. The cluster is asked at most once a second."""
        if replaced := self.replaced():
            raise SinkTopicRecreated(f"the topic {replaced[0]} was deleted and created again")


def require_new_topic(cluster: Admin, name: str, place: TopicPartition, offset: int) -> None:
    """Raise ConnectorTaskFailed if a topic with a new id was restored from remote storage.

    A restored topic still has the records that the sink has written, so reading it from the start would repeat them.
    """
    try:
        is_restored = any(config.name == _RESTORE_ID and config.value for config in cluster.topic_configs(place.topic))
    except KafkaException as error:
        if error.args[0].code() != ErrorCode.TOPIC_AUTHORIZATION_FAILED:
            raise
        # Skip the check, because the permission to describe a topic's configs is optional for sinks. The sink still
        # warns that the topic's id has changed.
        return
    if is_restored and offset:
        raise ConnectorTaskFailed(
            f"the topic {place.topic} was restored from remote storage, and {name} has already written partition "
            f"{place.partition} up to offset {offset}. To continue, run `moldau connector stop {name}` and `moldau "
            f"connector offsets {name} --set FILE`. In FILE, give each partition its stored offset or its end offset, "
            "whichever is lower. To write everything again, use --reset"
        )
