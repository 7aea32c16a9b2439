"""What `cluster health` and `doctor` need besides Metadata: damaged replicas, and which topics are compacted.

Both are best effort. A broker that does not respond, or a user without permission, contributes nothing.
"""

from __future__ import annotations

import json
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass

from moldau.client.admin.configs import TOPIC_RESOURCE, describe_broker_configs, describe_configs
from moldau.client.config import Connection
from moldau.client.diagnostics.connectivity import PROBE_TIMEOUT_S
from moldau.client.net.broker_pool import BrokerPool
from moldau.core.base.errors import MoldauError
from moldau.core.protocol.messages.describe_configs import DAMAGED_REPLICAS


@dataclass(frozen=True, slots=True)
class DamagedReplica:
    """A replica that is damaged, or is being copied again because it was."""

    broker: int
    topic: str
    partition: int
    reason: str

    def __str__(self) -> str:
        return f"{self.topic}-{self.partition} on broker {self.broker}: {self.reason}"


def damaged_replicas(connection: Connection) -> list[DamagedReplica]:
    """The damaged replicas of all running brokers. Apache Kafka reports none."""
    found: list[DamagedReplica] = []
    with suppress(MoldauError, OSError), _brokers(connection) as brokers:
        for node_id in sorted(brokers.nodes()):
            with suppress(MoldauError, OSError):
                for setting in describe_broker_configs(brokers, node_id, [DAMAGED_REPLICAS]):
                    found += [DamagedReplica(node_id, **each) for each in json.loads(setting.value or "[]")]
    return found


def compacted_topics(connection: Connection, names: Iterable[str]) -> set[str]:
    """Those of `names` whose cleanup.policy includes compact."""
    if topics := list(names):
        with suppress(MoldauError, OSError), _brokers(connection) as brokers:
            results = describe_configs(brokers.any, TOPIC_RESOURCE, topics, ["cleanup.policy"])
            return {each.resource_name for each in results for row in each.configs if "compact" in (row.value or "")}
    return set()


def unclean_election_hint(topic: str | None = None, partition: int | None = None) -> str:
    """What to do about a leaderless partition whose running replicas are not eligible. Without a topic: about all."""
    which = "" if topic is None else f" --topic {topic} --partition {partition}"
    return (
        "no running replica is known to have all records: start the other brokers, or accept a possible loss with "
        f"`moldau cluster elect --unclean{which}`"
    )


def _brokers(connection: Connection) -> BrokerPool:
    """A frozen broker must not hold a health check up for the whole timeout."""
    return BrokerPool(connection.with_timeout_at_most(PROBE_TIMEOUT_S))
