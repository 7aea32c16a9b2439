"""Chooses the replication factor of Moldau's own topics: offsets, state, events, schemas and dead letters.

Kafka's default is one replica, so losing one disk would lose such a topic. Callers try several replication factors
until the controller accepts one. Only the controller knows how many brokers can take a replica: clients cannot see
which are fenced or cordoned.
"""

from __future__ import annotations

from moldau.core.base.errors import ErrorCode

PREFERRED = 3
BROKER_DEFAULT = -1
# These errors mean that the cluster rejected this replication factor but may accept a different one.
FACTOR_REJECTED = frozenset({ErrorCode.INVALID_REPLICATION_FACTOR, ErrorCode.POLICY_VIOLATION})


def factors_to_try(default: int) -> list[int]:
    """Return the replication factors to try for a new topic, best first.

    `default` is the cluster's `default.replication.factor`, or -1 if it is unknown.
    """
    return [*range(max(PREFERRED, default), 0, -1), BROKER_DEFAULT]
