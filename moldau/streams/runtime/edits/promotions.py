"""Checks whether a stream program can run on topics that were mirrored from another cluster.

A *promotion* makes the mirrored topics writable. A forced promotion does not wait for the copy to be complete.

A mirror copies each partition and the group's offsets independently, so after a forced promotion they can be from
different moments. To recognize a complete copy, an idle program stores an *idle digest*: a hash of its offsets and of
its topics' end offsets. If the promoted copy gives the same hash, then all its partitions and offsets are from the
moment when the program was idle.
"""

from __future__ import annotations

from collections.abc import Collection
from contextlib import suppress
from hashlib import sha256

import msgspec
from confluent_kafka import KafkaException

from moldau.client.admin.admin_client import Admin
from moldau.client.admin.configs import mirrored_among
from moldau.client.config import Connection
from moldau.client.consumer.bulk_reader import BulkReader
from moldau.client.model import LATEST
from moldau.client.net.broker_pool import BrokerPool
from moldau.core.base.errors import ConfigError, MoldauError
from moldau.streams.dsl.plan import ExecutionPlan
from moldau.streams.errors import WriteFailed
from moldau.streams.runtime.edits.manifest_topic import ManifestTopic


def require_writable(connection: Connection, plan: ExecutionPlan) -> None:
    """Raise ConfigError if the program writes a topic that is still a mirror's read-only copy."""
    with BrokerPool(connection) as brokers:
        if mirrored := mirrored_among(brokers, plan.written_topics):
            raise ConfigError(
                f"{plan.app} cannot run here, because its topic {min(mirrored)} is a read-only copy. "
                "Run it at the source, or wait until an operator has run `moldau mirror promote`"
            )


def store_idle_digest(connection: Connection, cluster: Admin, plan: ExecutionPlan) -> None:
    """Store a hash of an idle program's offsets and end offsets.

    After a forced failover to a mirror, the hash shows whether the mirror's copy is complete. If no hash was stored,
    such a failover requires a rebuild of the program's state.

    Nothing is stored if the program has no manifest, or if its topics are being written. Errors are ignored.
    """
    manifests = ManifestTopic(plan.app, connection, cluster)
    with suppress(KafkaException, MoldauError, WriteFailed):
        if manifests.read() and (digest := idle_digest(connection, cluster, plan, manifests.routes)):
            manifests.save_idle_digest(digest)


def idle_digest(
    connection: Connection, cluster: Admin, plan: ExecutionPlan, routes: Collection[str], before_epoch: int = 0
) -> bytes | None:
    """Return a hash of a program's committed offsets, and of the ids and end offsets of all its topics.

    Return None if the topics are being written. With `before_epoch`, use the end offsets from before that leader epoch
    instead. `routes` are the output topics that the program has chosen at run time.
    """
    counts = cluster.partition_counts({*plan.inputs, *plan.global_topics, *plan.written_topics, *routes})
    places = [(topic, number) for topic in sorted(counts) for number in range(counts[topic])]
    with BulkReader(connection) as reader:
        ends = reader.offsets(places, LATEST)
        committed = cluster.committed_with_metadata(plan.app, stable=True)
        if before_epoch:
            epoch_ends = reader.epoch_ends(dict.fromkeys(places, before_epoch - 1))
            ends = {place: end for place, (_, end) in epoch_ends.items()}
        elif ends != reader.offsets(places, LATEST, with_open=True, refresh=False):
            return None
        rows = [(reader.topic_id(place[0]), ends[place], committed.get(place, (-1, ""))[0]) for place in places]
    return sha256(msgspec.json.encode(rows)).hexdigest().encode()
