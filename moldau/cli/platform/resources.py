"""The cluster operations of `moldau up`: applying the platform file's resources, and reading end offsets.

Tenants, topics, group configs, users, ACLs and quotas are applied at each start, and are never deleted. All functions
here block.
"""

from __future__ import annotations

import time
from collections.abc import Collection, Iterable

from confluent_kafka import KafkaException

from moldau.client.admin.admin_client import Admin
from moldau.client.admin.propagation import retry_while
from moldau.client.admin.table_topics import create_table_topic
from moldau.client.config import Connection
from moldau.client.consumer.bulk_reader import BulkReader
from moldau.client.declarative.applier import Applier
from moldau.client.declarative.current_state import current_state, group_settings
from moldau.client.declarative.items import SETTING, TOPIC, DeclaredState, PlanRejected
from moldau.client.declarative.password_check import password_warnings
from moldau.client.declarative.planner import plan
from moldau.client.errors import NotListening, suppress_codes
from moldau.client.model import LATEST, PartitionKey
from moldau.core.base.errors import ErrorCode

_RETRY_S = 0.25
_DEFAULT = -1
_NEW_PASSWORDS = "run `moldau up --new-passwords`, or set new.passwords = true in [up]"
# These errors are ignored when creating a topic that one service writes and another reads. A missing right need not be
# a problem, because the services may run as another user. If they lack the right too, they report that themselves.
_TOLERATED = (ErrorCode.TOPIC_ALREADY_EXISTS, ErrorCode.TOPIC_AUTHORIZATION_FAILED)


def wait_for_cluster(connection: Connection) -> None:
    """Wait until the cluster accepts connections, because it may be starting together with the platform.

    Raise NotListening after the connection's timeout, and LoginFailed if the login is rejected.
    """
    retry_while(NotListening, connection.check, connection.timeout_s, _RETRY_S)


def apply_resources(
    connection: Connection,
    wanted: DeclaredState,
    links: Collection[str],
    *,
    new_passwords: bool = False,
    tables: Collection[str] = (),
) -> list[str]:
    """Create and update the declared resources as `moldau apply` does, and return a line for each change.

    Nothing is deleted. `links` names the topics that one of the platform's services writes and another reads. If such a
    topic is missing, it is created with the broker's defaults, or with unlimited retention if it is among `tables`.
    Raise PlanRejected or KafkaException if the changes cannot be made.
    """
    if not wanted.items and not links:
        return []
    cluster = Admin(connection)
    named = {key.name for key in wanted.items if key.kind in (TOPIC, SETTING)}
    current, _ = current_state(connection, cluster, {key.kind for key in wanted.items}, None, named)
    current |= group_settings(connection, wanted.items)
    planned = plan(wanted.items, current, (), new_passwords=new_passwords)
    if planned.problems:
        raise PlanRejected("\n  ".join(["no topic, user, ACL or quota was changed:", *planned.problems]))
    # Do not add these resources to the list of resources that `moldau apply` manages. `moldau apply --prune` could
    # otherwise delete them.
    applier = Applier(connection, cluster, ledger=None, connect=None)
    applier.check(planned.changes)
    done = [f"skipped: {difference}" for difference in planned.skipped] + [f"note: {note}" for note in planned.notes]
    done += applier.warnings(planned.changes)
    if not new_passwords:
        done += password_warnings(connection, wanted.items, current, _NEW_PASSWORDS)
    applier.apply(planned.changes, lambda change: done.append(f"{change.sign} {change.text}"))
    for topic in sorted(set(links) - named):
        with suppress_codes(KafkaException, *_TOLERATED):
            if cluster.has_topic(topic):
                continue
            if topic in tables:
                create_table_topic(cluster, topic, _DEFAULT, _DEFAULT, {})
                done.append(f"+ topic {topic} (for a captured table)")
            else:
                cluster.create_topic(topic, _DEFAULT, _DEFAULT, {})
                done.append(f"+ topic {topic} (with the broker's defaults)")
    return done


def topic_sizes(connection: Connection, topics: Iterable[str]) -> dict[str, int]:
    """Return the sum of each topic's end offsets, or 0 for a topic that does not exist."""
    sizes = dict.fromkeys(topics, 0)
    if sizes:
        cluster = Admin(connection)
        for (topic, _), offset in cluster.required_offsets(_partitions(cluster, sizes), latest=True).items():
            sizes[topic] += offset
    return sizes


def wait_for_transactions(connection: Connection, topics: Collection[str]) -> list[str]:
    """Wait until read_committed consumers can reach the topics' current ends. Return the topics that time out.

    The wait is needed because a broker acknowledges a commit before it has written the transaction's markers.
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
