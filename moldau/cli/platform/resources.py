"""The file's tenants, topics, group configs, users, ACLs and quotas are applied at each start, and never deleted.

- A topic that one part writes and another reads is created with the broker's defaults, unless the file declares it.
  A SQL program creates the topics of its views itself.
- With `[broker]`, replication factors are capped at the number of brokers.
- A user's password is a table, such as `{env = "NAME"}`. The user of `[client]` creates the file's users, so it must
  exist before them. On a new broker, declare it with PLAIN in the broker's settings.
- That user needs `describe-configs` on each topic of the file, and `create`, `alter` or `alter-configs` to change it.

Implementation:
These calls block.
"""

from __future__ import annotations

import time
from collections.abc import Collection, Iterable

from confluent_kafka import KafkaException

from moldau.client.admin.admin_client import Admin
from moldau.client.admin.propagation import retry_while
from moldau.client.config import Connection
from moldau.client.consumer.bulk_reader import BulkReader
from moldau.client.declarative.applier import Applier
from moldau.client.declarative.current_state import current_state, group_settings
from moldau.client.declarative.items import SETTING, TOPIC, DeclaredState, PlanRejected
from moldau.client.declarative.planner import plan
from moldau.client.errors import NotListening
from moldau.client.model import LATEST, PartitionKey
from moldau.core.base.errors import ErrorCode

_RETRY_S = 0.25
_DEFAULT = -1
# The part that needs the topic reports what is missing, with the user that it runs as.
_TOLERATED = (ErrorCode.TOPIC_ALREADY_EXISTS, ErrorCode.TOPIC_AUTHORIZATION_FAILED)


def wait_for_cluster(connection: Connection) -> None:
    """A cluster that is started together with the platform may need a moment. Raises NotListening, LoginFailed."""
    retry_while(NotListening, connection.check, connection.timeout_s, _RETRY_S)


def apply_resources(connection: Connection, wanted: DeclaredState, links: Collection[str]) -> list[str]:
    """Create and update, as `moldau apply` does, and describe each change. Nothing is ever deleted.

    `links` are topics that one part writes and another reads: they must exist before the first record does. Raises
    PlanRejected, KafkaException.
    """
    if not wanted.items and not links:
        return []
    cluster = Admin(connection)
    named = {key.name for key in wanted.items if key.kind in (TOPIC, SETTING)}
    current, _ = current_state(connection, cluster, {key.kind for key in wanted.items}, None, named)
    current |= group_settings(connection, wanted.items)
    found = plan(wanted.items, current, ())
    if found.problems:
        raise PlanRejected("\n  ".join(["no topic, user, ACL or quota was changed:", *found.problems]))
    # Without a ledger, so that `moldau apply --prune` with other files cannot delete what the platform needs.
    applier = Applier(connection, cluster, None, None)
    applier.check(found.changes)
    done = [f"skipped: {difference}" for difference in found.skipped]
    applier.apply(found.changes, lambda change: done.append(f"{change.sign} {change.text}"))
    for topic in sorted(set(links) - named):
        try:
            if not cluster.has_topic(topic):
                cluster.create_topic(topic, _DEFAULT, _DEFAULT, {})
                done.append(f"+ topic {topic} (with the broker's defaults)")
        except KafkaException as error:
            if error.args[0].code() not in _TOLERATED:
                raise
    return done


def topic_sizes(connection: Connection, topics: Iterable[str]) -> dict[str, int]:
    """The sum of each topic's end offsets; 0 for a topic that does not exist."""
    sizes = dict.fromkeys(topics, 0)
    if sizes:
        cluster = Admin(connection)
        for (topic, _), offset in cluster.required_offsets(_partitions(cluster, sizes), latest=True).items():
            sizes[topic] += offset
    return sizes


def wait_for_transactions(connection: Connection, topics: Collection[str]) -> list[str]:
    """Wait until read_committed consumers see all that is in the topics now. Returns those where they still do not.

    A broker acknowledges a commit before it has written the transaction's markers.
    """
    partitions = _partitions(Admin(connection), topics) if topics else []
    if not partitions:
        return []
    deadline = time.monotonic() + connection.timeout_s
    with BulkReader(connection) as reader:
        ends = reader.offsets(partitions, LATEST, with_open=True)
        while True:
            behind = {key[0] for key, stable in reader.offsets(partitions, LATEST).items() if stable < ends[key]}
            if not behind or time.monotonic() > deadline:
                return sorted(behind)
            time.sleep(_RETRY_S)


def _partitions(cluster: Admin, topics: Iterable[str]) -> list[PartitionKey]:
    existing = [topic for topic in dict.fromkeys(topics) if cluster.has_topic(topic)]
    return [key for topic in cluster.topics(existing) for key in topic.keys]
