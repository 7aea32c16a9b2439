"""Adjusts the configs of Moldau's own topics to a tenant's minimum and maximum values.

The allowed minimum or maximum is parsed from the controller's error message, because reading the tenant's limits
directly would require a cluster-level permission. Do not use this module for topics whose records must never expire,
such as the topic of an event store.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping

from moldau.security.tenants.limit_reached import limit_in
from moldau.security.tenants.settings import TOPIC_MAX, TOPIC_MIN

logger = logging.getLogger("moldau.client")


def within_bound(topic: str, configs: Mapping[str, str], rejection: str) -> dict[str, str] | None:
    """Return `configs` with the rejected value replaced by the tenant's bound.

    `rejection` is the controller's error message. Return None if the message contains no bound, or if the bound would
    not change `configs`.

    The bound may shorten the topic's retention. The caller must then either work without the expired records, or detect
    that they are missing.
    """
    limit = limit_in(rejection)
    if limit is None or not limit.setting.startswith((TOPIC_MIN, TOPIC_MAX)):
        return None
    key = limit.setting.split(".", 2)[2]
    bound = str(limit.value)
    if configs.get(key, bound) == bound:
        return None
    level = logging.WARNING if limit.setting.startswith(TOPIC_MAX + "retention.") else logging.INFO
    text = "topic %s gets %s=%s instead of %s, to stay within the limit %s of tenant %s"
    logger.log(level, text, topic, key, bound, configs[key], limit.setting, limit.tenant)
    return {**configs, key: bound}
