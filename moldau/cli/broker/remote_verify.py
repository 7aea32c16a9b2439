"""`moldau remote verify`: checks each partition's objects in the bucket.

It also checks that no offsets are missing between the manifest and the start of the leader's local log.
"""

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
from moldau.core.offline.remote.restore_plan import FOLDER_CONFIG, ID_CONFIG
from moldau.core.offline.remote.verification import damaged_objects


@dataclass(frozen=True, slots=True)
class LeaderLogs:
    """The offsets that, according to the partition leaders, exist only in remote storage.

    `only_remote` maps a topic's name and id in the bucket to the offset range of each partition. If the cluster could
    not be asked, `failure` has the reason.
    """

    bootstrap: str
    cluster_id: str = ""
    only_remote: dict[tuple[str, str], dict[int, range]] = field(default_factory=dict)
    failure: str = ""

    def of(self, topic: StoredTopic) -> dict[int, range]:
        """Return the topic's offsets that exist only in remote storage, by partition."""
        return self.only_remote.get((topic.name, topic.id), {})

    def note(self, uncompared: list[str]) -> str:
        """Return a note that explains why these partitions were not compared with their leaders' logs."""
        if self.failure:
            return f"note: not compared with the brokers' logs (select their cluster with -b): {self.failure}"
        return (
            f"note: not compared with the brokers' logs: {some_of(uncompared)}. Check that the cluster at "
            f"{self.bootstrap} has the topic (same id) with leaders, and that you may describe it and its configs"
        )


def leader_logs(connection: Connection, name: str | None) -> LeaderLogs:
    """Ask the leaders which offsets exist only in remote storage, for one topic or for all topics.

    Call this before reading the bucket, because uploads may continue in the meantime.
    """
    try:
        with BrokerPool(connection) as brokers:
            cluster = cluster_state(brokers)
            ids = {topic.name: topic.id for topic in cluster.topics if name in (None, topic.name)}
            # A topic's folder in the bucket is named after its id. A restored topic uses the original topic's id, which
            # is stored in ID_CONFIG. A mirror's copy has FOLDER_CONFIG instead.
            folder_ids = {
                result.resource_name: "".join(entry.value or "" for entry in result.configs).strip()
                or ids[result.resource_name]
                for result in describe_configs(brokers.any, TOPIC_RESOURCE, ids, [ID_CONFIG, FOLDER_CONFIG])
                if not result.error_code
            }
            keys = [key for key in cluster.leaders if key[0] in folder_ids]
            # Read the local log start offsets before the overall start offsets. In the other order, records that are
            # deleted between the two requests would seem to be in remote storage.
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
    """Yield a message for each topic that has remote records but no folder in the bucket.

    `logs` must come from the cluster that writes to this location in the bucket.
    """
    for (name, topic_id), partitions in logs.only_remote.items():
        if any(partitions.values()) and topic_id not in catalog.ids(name):
            yield f"topic {name} has records only in remote storage, but the bucket has no folder for its id {topic_id}"


def verify_partitions(catalog: Catalog, topic: StoredTopic, logs: LeaderLogs) -> Iterator[tuple[int, Findings]]:
    """Verify each partition of the topic in the bucket, and yield its number and its findings.

    The partition count in the bucket's manifests can be outdated. So any further partition is verified too, if its
    leader reports remote records.
    """
    only_remote = logs.of(topic)
    for partition in sorted({*range(topic.partitions), *(index for index in only_remote if only_remote[index])}):
        if partition in topic.problems:
            yield partition, Findings([topic.problems[partition]])
            continue
        path = topic.path(partition)
        manifest = topic.manifests.get(partition)
        problems, doubt = check_continuity(catalog.bucket, path, only_remote.get(partition))
        damaged = [] if manifest is None else damaged_objects(catalog, path, manifest)
        yield partition, Findings([*problems, *damaged], doubt)
