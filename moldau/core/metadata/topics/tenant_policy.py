"""Enforces a tenant's limits on partitions and topic settings when topics are created or altered.

A topic's full name determines its tenant, so the limits also apply to operators.

- Bounds apply to integer settings and to `replication.factor`. A retention of -1 (unlimited) exceeds every maximum.
- In a tiered topic, `local.retention.*=-2` is checked as the value of `retention.*`.
- If the broker's default is outside the bounds, the topic gets the nearest bound as its own setting.
- A new bound does not affect an existing topic until the topic's setting is changed.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import cast

from moldau.core.base.errors import ConfigError, Refusal
from moldau.core.log.config import AS_TOTAL_RETENTION, LogConfig
from moldau.core.metadata.configs.config_records import topic_options
from moldau.core.metadata.configs.remote_topics import is_tiered
from moldau.core.metadata.image.metadata_image import MetadataImage
from moldau.security.tenants.limit_reached import LimitReached
from moldau.security.tenants.partition_counts import is_cut_topic
from moldau.security.tenants.settings import TOPIC_MAX, TOPIC_MIN
from moldau.security.tenants.tenant import Tenant, owner_of

MAX_PARTITIONS = "max.partitions"
REPLICATION_FACTOR = "replication.factor"  # can be bounded like a topic setting


def ignore_rejection(_reached: LimitReached) -> None:
    """Do nothing. This is the default callback for a request that exceeds a tenant's limit."""


class TenantTopicPolicy:
    """Checks the topics of one request against their tenants' limits.

    `defaults` is the config of a topic without overrides.
    """

    def __init__(
        self,
        image: MetadataImage,
        defaults: LogConfig | None = None,
        report: Callable[[LimitReached], None] = ignore_rejection,
    ) -> None:
        self._image = image
        self.defaults = defaults
        self._report = report
        # The partition counts, including this request's additions, by tenant and by whether they are of cut topics.
        self._partitions: dict[tuple[str, bool], int] = {}

    def partitions_refusal(self, topic: str, more: int) -> Refusal | None:
        """Return an error if `more` partitions would exceed the limit of the topic's tenant."""
        tenant = owner_of(self._image.tenants, topic)
        if tenant is None or tenant.limits.partitions is None:
            return None
        is_cut = is_cut_topic(topic)
        if (tenant.name, is_cut) not in self._partitions:
            topics = self._image.topics_by_name
            prefix = tenant.prefix
            counted = (name for name in topics if name.startswith(prefix) and is_cut_topic(name) == is_cut)
            self._partitions[tenant.name, is_cut] = sum(len(topics[name].partitions) for name in counted)
        used = self._partitions[tenant.name, is_cut]
        if used + more <= tenant.limits.partitions:
            return None
        noun = "partition" if used == 1 else "partitions"
        place = " in cut topics" if is_cut else ""
        detail = f"it has {used} {noun}{place} and asks for {more} more. Delete topics, or ask for a higher limit"
        return self._refuse(LimitReached(tenant.name, MAX_PARTITIONS, tenant.limits.partitions, detail))

    def add_partitions(self, topic: str, more: int) -> None:
        """Count partitions that passed `partitions_refusal` and will be created."""
        tenant = owner_of(self._image.tenants, topic)
        if tenant is not None and (key := (tenant.name, is_cut_topic(topic))) in self._partitions:
            self._partitions[key] += more

    def default_factor(self, topic: str, default: int) -> int:
        """Return the default replication factor, clamped to the bounds of the topic's tenant."""
        tenant = owner_of(self._image.tenants, topic)
        bound = None if tenant is None else _broken_bound(tenant, REPLICATION_FACTOR, default)
        return default if bound is None else bound[1]

    def factor_refusal(self, topic: str, factor: int) -> Refusal | None:
        tenant = owner_of(self._image.tenants, topic)
        return None if tenant is None else self._value_refusal(tenant, REPLICATION_FACTOR, factor)

    def bound_settings(
        self, topic: str, settings: Mapping[str, str], before: Mapping[str, str] | None = None
    ) -> dict[str, str] | Refusal:
        """Check a topic's settings against its tenant's bounds. Return the settings to store, or an error.

        A default outside the bounds is replaced by the nearest bound. `before` holds the settings of an existing topic.
        Unchanged settings are not checked.
        """
        result = dict(settings)
        tenant = owner_of(self._image.tenants, topic)
        if tenant is None:
            return result
        for key in tenant.limits.topic_bounds:
            option = topic_options().get(key)
            if option is None or option.type is not int or (before is not None and before.get(key) == result.get(key)):
                continue
            if key not in result:
                bound = _broken_bound(tenant, key, self._value(key, result))
                if bound is not None:
                    result[key] = str(bound[1])
                continue
            try:
                refused = self._value_refusal(tenant, key, cast("int", option.parse(result[key])))
            except ConfigError:
                continue  # an invalid value is reported later, when the topic's configs are validated
            if refused is not None:
                return refused
        return self._bound_local_retention(tenant, result, before) or result

    def _bound_local_retention(
        self, tenant: Tenant, settings: dict[str, str], before: Mapping[str, str] | None
    ) -> Refusal | None:
        """Check a tiered topic's inherited local retention against its tenant's bounds.

        `local.retention.ms` and `local.retention.bytes` can have the special value -2. They then inherit the value of
        `retention.ms` or `retention.bytes`.

        If the inherited retention is out of bounds, there are two cases. If the topic sets -2 explicitly, return an
        error. If -2 is only the default, put the nearest bound into `settings`.
        """
        for total in ("retention.bytes", "retention.ms") if is_tiered(settings) else ():
            key = f"local.{total}"
            if before is not None and is_tiered(before) and all(before.get(k) == settings.get(k) for k in (key, total)):
                continue
            with suppress(ConfigError):  # an invalid value is reported later, when the configs are validated
                if self._value(key, settings) != AS_TOTAL_RETENTION:
                    continue
                if (bound := _broken_bound(tenant, key, self._value(total, settings))) is None:
                    continue
                if key in settings:
                    detail = f"{key}={AS_TOTAL_RETENTION} stands for {total}={self._value(total, settings)}"
                    return self._refuse(LimitReached(tenant.name, *bound, detail))
                settings[key] = str(bound[1])
        return None

    def _value(self, key: str, settings: Mapping[str, str]) -> int:
        """Return an integer topic setting or its default. Raise ConfigError if the value is invalid."""
        option = topic_options()[key]
        default = option.default if self.defaults is None else getattr(self.defaults, option.field)
        return cast("int", option.parse(settings[key]) if key in settings else default)

    def _value_refusal(self, tenant: Tenant, key: str, value: int) -> Refusal | None:
        bound = _broken_bound(tenant, key, value)
        if bound is None:
            return None
        meaning = " (unlimited)" if value < 0 else ""
        return self._refuse(LimitReached(tenant.name, *bound, f"{key}={value}{meaning} is not allowed"))

    def _refuse(self, reached: LimitReached) -> Refusal:
        self._report(reached)
        return reached.refusal()


def _broken_bound(tenant: Tenant, key: str, value: int) -> tuple[str, int] | None:
    """Check a topic setting against a tenant's bounds. Return the violated bound's name and value, or None."""
    lowest, highest = tenant.limits.topic_bounds.get(key, (None, None))
    size: float = value
    if value < 0 and "retention." in key:
        if value == AS_TOTAL_RETENTION and key.startswith("local."):
            return None
        size = math.inf
    if lowest is not None and size < lowest:
        return TOPIC_MIN + key, lowest
    if highest is not None and size > highest:
        return TOPIC_MAX + key, highest
    return None
