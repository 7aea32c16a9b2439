"""`moldau remote verify`: checks each partition's objects, and that its manifest reaches the leader's local log."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field

from moldau.client.admin.configs import TOPIC_RESOURCE, describe_configs
from moldau.client.admin.metadata import cluster_state
from moldau.client.admin.offsets import partition_offsets
from moldau.client.config import Connection
from moldau.client.model import EARLIEST, EARLIEST_LOCAL
from moldau.client.net.broker_pool import BrokerPool
from moldau.core.base.errors import MoldauError, some_of
from moldau.core.offline.remote.catalog import Catalog, StoredTopic
from moldau.core.offline.remote.continuity import Findings, check_continuity
from moldau.core.offline.remote.restore_plan import ID_CONFIG
from moldau.core.offline.remote.verification import damaged_objects


@dataclass(frozen=True, slots=True)
class LeaderLogs:
    """`only_remote` has the offsets before each leader's local log, by the name and id of a topic in the bucket.

    `failure` says why the cluster could not be asked.
    """

    bootstrap: str
    cluster_id: str = ""
    only_remote: dict[tuple[str, str], dict[int, range]] = field(default_factory=dict)
    failure: str = ""

    def of(self, topic: StoredTopic) -> dict[int, range]:
        return self.only_remote.get((topic.name, topic.id), {})

    def note(self, uncompared: list[str]) -> str:
        """The line about the partitions whose leaders' logs are unknown."""
        if self.failure:
            return f"note: not compared with the brokers' logs, for which -b names the cluster: {self.failure}"
        return (
            f"note: not compared with the brokers' logs: {some_of(uncompared)}. The cluster at {self.bootstrap} has no "
            "topic with this name and id, or this user may not describe it and its configs, or no leader responds"
        )


def leader_logs(connection: Connection, name: str | None) -> LeaderLogs:
    """Those of one topic, or of all. Call it before the bucket is read: uploads may go on meanwhile."""
    try:
        with BrokerPool(connection) as brokers:
            cluster = cluster_state(brokers)
            ids = {topic.name: topic.id for topic in cluster.topics if name in (None, topic.name)}
            # A restored topic continues in the folder of the original.
            folder_ids = {
                result.resource_name: "".join(entry.value or "" for entry in result.configs).strip()
                or ids[result.resource_name]
                for result in describe_configs(brokers.any, TOPIC_RESOURCE, ids, [ID_CONFIG])
                if not result.error_code
            }
            keys = [key for key in cluster.leaders if key[0] in folder_ids]
            # In this order, records that are deleted in between do not look as if they were remote.
            local_starts = partition_offsets(brokers, cluster.leaders, keys, EARLIEST_LOCAL)
            starts = partition_offsets(brokers, cluster.leaders, local_starts, EARLIEST)
    except (MoldauError, OSError) as error:
        return LeaderLogs(connection.bootstrap, failure=str(error))
    logs = LeaderLogs(connection.bootstrap, cluster.id)
    for (topic, partition), start in starts.items():
        partitions = logs.only_remote.setdefault((topic, folder_ids[topic]), {})
        partitions[partition] = range(start, local_starts[topic, partition])
    return logs


def missing_topics(catalog: Catalog, logs: LeaderLogs) -> Iterator[str]:
    """The problems of topics that have remote records, but no folder. The cluster must be the prefix's owner."""
    for (name, topic_id), partitions in logs.only_remote.items():
        if any(partitions.values()) and topic_id not in catalog.ids(name):
            yield f"the cluster's topic {name} has records that are only remote, but the bucket lacks its id {topic_id}"


def verify_partitions(catalog: Catalog, topic: StoredTopic, logs: LeaderLogs) -> Iterator[tuple[int, Findings]]:
    """Each partition with all its problems. Outdated manifests may not know of partitions that were added."""
    only_remote = logs.of(topic)
    for partition in sorted({*range(topic.partitions), *(index for index in only_remote if only_remote[index])}):
        if partition in topic.problems:
            yield partition, Findings([topic.problems[partition]])
            continue
        path, manifest = topic.path(partition), topic.manifests.get(partition)
        problems, doubt = check_continuity(catalog.bucket, path, only_remote.get(partition))
        damaged = [] if manifest is None else damaged_objects(catalog, path, manifest)
        yield partition, Findings([*problems, *damaged], doubt)
