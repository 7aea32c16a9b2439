"""Fits the configs of the topics that our own layers create to a tenant's bounds.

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
