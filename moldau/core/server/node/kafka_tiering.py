"""Detects topics that Apache Kafka has tiered.

Moldau cannot read Kafka's remote segments, so it would serve only the local part of such a topic.
"""

from __future__ import annotations

import logging

from moldau.core.base.errors import some_of
from moldau.core.metadata.configs.remote_topics import ENABLE, tiered_topics
from moldau.core.metadata.image.metadata_image import MetadataImage
from moldau.core.metadata.topics.placement_constraints import is_moldau_broker

log = logging.getLogger("moldau.server")

KAFKA_SEGMENTS_TOPIC = "__remote_log_metadata"


def kafka_tiering_problem(image: MetadataImage) -> str | None:
    """Return an error message if the cluster has topics that Apache Kafka has tiered, and None otherwise.

    A Moldau controller does not allow tiering while the cluster has Apache Kafka brokers. So in such a cluster, any
    tiered topic must have been tiered by Kafka.
    """
    topics = sorted(tiered_topics(image))
    if not topics or all(map(is_moldau_broker, image.brokers.values())):
        return None
    return (
        f"the cluster has Apache Kafka's brokers and tiered topics ({some_of(topics)}). Moldau cannot read Kafka's "
        "remote segments. Copy the records to topics without tiering. Or delete the remote records by setting "
        f"{ENABLE}=false and remote.log.delete.on.disable=true"
    )


def warn_about_kafka_segments(image: MetadataImage) -> None:
    """Warn if tiered topics may have records in Apache Kafka's remote storage.

    This is not an error, because the topics may have been tiered only after the migration to Moldau.
    """
    if KAFKA_SEGMENTS_TOPIC in image.topics_by_name and (topics := sorted(tiered_topics(image))):
        log.warning(
            "this cluster has used Apache Kafka's tiered storage. Records of %s that exist only in that storage "
            "cannot be read by Moldau. If you do not need those records, delete the topic %s",
            some_of(topics),
            KAFKA_SEGMENTS_TOPIC,
        )
