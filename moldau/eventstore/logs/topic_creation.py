"""Creates the topics of a store."""

from __future__ import annotations

from collections.abc import Mapping

from moldau.client.admin.replication_factor import BROKER_DEFAULT, FACTOR_REJECTED, factors_to_try
from moldau.client.admin.topic_bounds import within_bound
from moldau.client.events.async_topic import AsyncTopic
from moldau.core.base.errors import ErrorCode, KafkaError
from moldau.core.protocol.messages.create_topics import (
    CreatableTopic,
    CreatableTopicConfig,
    CreatableTopicResult,
    CreateTopicsRequest,
    CreateTopicsResponse,
)
from moldau.security.tenants.limit_reached import limit_in
from moldau.security.tenants.settings import TOPIC_MAX


async def create_topic(topic: AsyncTopic, partitions: int, factor: int | None, configs: Mapping[str, str]) -> None:
    """Create a topic if it does not exist. Raise KafkaError if the cluster rejects it.

    If the replication `factor` is None, it is chosen to fit the cluster. Settings are adjusted to the tenant's limits,
    but unlimited retention is never shortened.
    """
    is_permanent = configs.get("retention.ms") == "-1"
    while True:
        try:
            await _create(topic, partitions, factor, configs)
            return
        except KafkaError as error:
            limit = limit_in(str(error))
            if is_permanent and limit is not None and limit.setting.startswith(TOPIC_MAX + "retention."):
                raise KafkaError(
                    error.code,
                    f"{error} The store's topic {topic.name} must keep its records forever: ask an operator to lift "
                    "the limit until the topic is created",
                ) from None
            bounded = within_bound(topic.name, configs, str(error))
            if bounded is None:
                raise
            configs = bounded


async def _create(topic: AsyncTopic, partitions: int, factor: int | None, configs: Mapping[str, str]) -> None:
    """Send CreateTopics requests until the cluster accepts a replication factor."""

    async def request(replication_factor: int, *, validate_only: bool) -> CreatableTopicResult:
        wanted = CreatableTopic(topic.name, partitions, replication_factor)
        wanted.configs = [CreatableTopicConfig(key, value) for key, value in configs.items()]
        message = CreateTopicsRequest([wanted], 30_000, validate_only)
        return (await topic.ask_controller(message, CreateTopicsResponse)).topics[0]

    dry_run = await request(BROKER_DEFAULT, validate_only=True)
    for candidate in factors_to_try(dry_run.replication_factor) if factor is None else [factor]:
        result = await request(candidate, validate_only=False)
        if result.error_code not in FACTOR_REJECTED:
            break
    if result.error_code not in (ErrorCode.NONE, ErrorCode.TOPIC_ALREADY_EXISTS):
        code = ErrorCode(result.error_code)
        raise KafkaError(code, result.error_message or f"topic {topic.name}: {code.name}")
