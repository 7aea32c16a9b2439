"""Moldau's programs create their own topics with the nearest values inside a tenant's bounds.

They warn if the retention becomes shorter. A bound on `retention.ms` or `retention.bytes` has these effects:

- Compacted topics are not affected: changelogs, the key for queries, Connect's topics, `_schemas`, and the topic of
  `moldau apply`.
- Repartition topics get the bound. If records expire before they are processed, the stream program stops until you run
  `moldau streams reset`.
- An event store's snapshots get the bound. A state without a snapshot is loaded from its events.
- An event store's topics for events, parked events, processes and keys are not created, because they must never expire.
  The error names the bound.

Stream programs, dead letter queues and `moldau produce` keep their batches within a topic's `max.message.bytes`, if
they may describe its configs. Otherwise a stream program changes to batches of 16 KiB after a rejection.

Implementation:
The bounds are taken from the controller's rejection, because describing the tenant needs a right on the cluster.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping

from moldau.security.tenants.limit_reached import limit_in
from moldau.security.tenants.settings import TOPIC_MAX, TOPIC_MIN

logger = logging.getLogger("moldau.client")


def within_bound(topic: str, configs: Mapping[str, str], rejection: str) -> dict[str, str] | None:
    """The configs with the one that `rejection` names set to its bound; None if it names no bound on them.

    A caller whose retention is shortened must either not need the deleted records, or notice that they are gone.
    """
    limit = limit_in(rejection)
    if limit is None or not limit.setting.startswith((TOPIC_MIN, TOPIC_MAX)):
        return None
    key, bound = limit.setting.split(".", 2)[2], str(limit.value)
    if configs.get(key, bound) == bound:
        return None
    level = logging.WARNING if limit.setting.startswith(TOPIC_MAX + "retention.") else logging.INFO
    text = "topic %s gets %s=%s instead of %s, because of %s of tenant %s"
    logger.log(level, text, topic, key, bound, configs[key], limit.setting, limit.tenant)
    return {**configs, key: bound}
