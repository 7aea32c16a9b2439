"""Turns off inherited retention limits on an existing event topic. They come from the brokers' defaults."""

from __future__ import annotations

import logging

from moldau.client.events.async_topic import AsyncTopic
from moldau.core.base.errors import MoldauError
from moldau.core.protocol.messages.describe_configs import DescribeConfigsResponse
from moldau.core.protocol.messages.incremental_alter_configs import (
    AlterableConfig,
    AlterConfigsResource,
    IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResponse,
)

_LIMITS = ("retention.ms", "retention.bytes")
_TOPIC = 2  # ConfigResource type
_BROKER_SOURCES = (2, 3, 4, 5)  # ConfigSource: a broker's dynamic, cluster-wide, static or built-in value
_SET = 0

logger = logging.getLogger("moldau.eventstore")


async def keep_events(topic: AsyncTopic, settings: DescribeConfigsResponse, *, may_alter: bool) -> None:
    """Warn about the topic's retention limits. With `may_alter`, first remove the limits that it only inherits."""
    limits = [config for config in settings.results[0].configs if config.name in _LIMITS and _is_limited(config.value)]
    inherited = [config.name for config in limits if config.config_source in _BROKER_SOURCES]
    if inherited and may_alter and await _set_unlimited(topic, inherited):
        logger.warning("Set %s to -1 on the event topic %s, to keep all events", " and ".join(inherited), topic.name)
        limits = [config for config in limits if config.name not in inherited]
    if limits:
        logger.warning(
            "The event topic %s has %s: old events will be deleted, and their streams can then no longer be "
            "loaded. Set retention.ms=-1 and retention.bytes=-1 on the topic",
            topic.name,
            " and ".join(f"{config.name}={config.value}" for config in limits),
        )


async def _set_unlimited(topic: AsyncTopic, keys: list[str]) -> bool:
    """Set the given retention settings to -1, and return whether that succeeded.

    Errors are not raised, because a store must also open without `alter-configs` permission or a controller.
    """
    resource = AlterConfigsResource(_TOPIC, topic.name, [AlterableConfig(key, _SET, "-1") for key in keys])
    request = IncrementalAlterConfigsRequest([resource])
    try:
        response = await topic.ask_controller(request, IncrementalAlterConfigsResponse)
    except MoldauError:
        return False
    return not response.responses[0].error_code


def _is_limited(retention: str | None) -> bool:
    return retention is not None and not retention.startswith("-")
