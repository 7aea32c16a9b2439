"""Checks a plan's topics against their tenants' limits, including limits changed by the plan itself.

The controller validates one topic at a time, against the current limits. It cannot see that several topics exceed a
limit together. It also does not know that the plan first creates a tenant or changes the limits.
"""

from __future__ import annotations

import math
import re
from collections import Counter
from collections.abc import Collection, Iterator, Mapping

from moldau.client.declarative.items import SETTING, TENANT_SETTING, TOPIC, ItemKey, ItemValue, TopicSize
from moldau.security.tenants.limit_reached import limit_in
from moldau.security.tenants.partition_counts import is_cut_topic
from moldau.security.tenants.settings import TOPIC_MAX, TOPIC_MIN
from moldau.security.tenants.tenant import NAME_SEPARATOR

_MAX_PARTITIONS = "max.partitions"
_WHOLE_NUMBER = re.compile(r"\s*-?[0-9]{1,19}\s*")

Items = Mapping[ItemKey, ItemValue]


def limit_problems(changed: Items, current: Items, pruned: Collection[ItemKey]) -> list[str]:
    """Check a plan against the tenants' partition limits and topic bounds. Return an error for each violation.

    `changed` has the plan's new and changed items.
    """
    limits = {
        key: int(str(value))
        for key, value in {**current, **changed}.items()
        if key.kind == TENANT_SETTING
        and key.part.startswith((_MAX_PARTITIONS, TOPIC_MIN, TOPIC_MAX))
        and key not in pruned
    }
    return [*_partition_problems(changed, current, limits), *_bound_problems(changed, current, limits)]


def reached_limit(rejection: str) -> ItemKey | None:
    """Return the key of the tenant limit mentioned in a broker's error message, or None."""
    limit = limit_in(rejection)
    return None if limit is None else ItemKey(TENANT_SETTING, limit.tenant, limit.setting)


def _owner(topic: str) -> str:
    """Return the tenant prefix of a topic name, or an empty string."""
    owner, separator, _ = topic.partition(NAME_SEPARATOR)
    return owner if separator else ""


def _partitions(items: Items) -> Counter[str]:
    """Count the topics' partitions by tenant. A topic without a declared count is counted as one partition.

    Cut topics are left out. They have their own count, which the controller checks.
    """
    counts: Counter[str] = Counter()
    for key, size in items.items():
        if key.kind == TOPIC and isinstance(size, TopicSize) and not is_cut_topic(key.name):
            counts[_owner(key.name)] += size.partitions or 1
    return counts


def _partition_problems(changed: Items, current: Items, limits: Mapping[ItemKey, int]) -> Iterator[str]:
    """Yield an error for each tenant whose new partitions would exceed its limit."""
    # Topics that will be pruned still count, because they are deleted only after the new topics are created.
    before = _partitions(current)
    for tenant, needed in _partitions({**current, **changed}).items():
        limit = limits.get(ItemKey(TENANT_SETTING, tenant, _MAX_PARTITIONS))
        if limit is not None and needed > max(limit, before[tenant]):
            yield (
                f"tenant {tenant} is limited to {limit} partitions: it has {before[tenant]}, and the files add "
                f"{needed - before[tenant]}. Raise its `partitions`, or delete topics first"
            )


def _bound_problems(changed: Items, current: Items, limits: Mapping[ItemKey, int]) -> Iterator[str]:
    """Yield an error for each planned topic config or replication factor outside its tenant's bounds."""
    for key, value in changed.items():
        if key.kind == TOPIC and key not in current and isinstance(value, TopicSize) and value.replicas:
            setting = "replication.factor"
            number = value.replicas
        elif key.kind == SETTING and _WHOLE_NUMBER.fullmatch(str(value)):
            setting, number = key.part, int(str(value))
        else:
            continue
        if number == -2 and setting.startswith("local.retention."):  # -2 means "the same as retention.*"
            continue
        size = math.inf if number < 0 and "retention." in setting else number
        tenant = _owner(key.name)
        low, high = (limits.get(ItemKey(TENANT_SETTING, tenant, bound + setting)) for bound in (TOPIC_MIN, TOPIC_MAX))
        if low is not None and size < low:
            yield f"topic {key.name}: {setting}={number} is below the `topic-min` of tenant {tenant}: use {low} or more"
        elif high is not None and size > high:
            yield f"topic {key.name}: {setting}={number} is above the `topic-max` of tenant {tenant}: use up to {high}"
