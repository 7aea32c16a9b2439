"""Configs of brokers and topics, read and changed at run time."""

from __future__ import annotations

import pytest

from moldau.client.admin.admin_client import Admin
from moldau.client.admin.configs import (
    TOPIC_RESOURCE,
    alter_broker_configs,
    alter_configs,
    describe_broker_configs,
    describe_topic_configs,
)
from moldau.client.config import Connection
from moldau.client.model import ConfigDescription
from moldau.client.net.broker_pool import BrokerPool
from moldau.core.base.errors import ErrorCode, KafkaError

NAME = "log.retention.ms"


def test_a_setting_is_changed_and_taken_back(brokers: BrokerPool) -> None:
    (node,) = brokers.nodes()
    every = {each.name: each for each in describe_broker_configs(brokers, node)}
    assert every[NAME].is_default
    assert every["log.dirs"].read_only
    for of in (node, None):
        alter_broker_configs(brokers, of, {NAME: "3600000"})
        (found,) = describe_broker_configs(brokers, node, [NAME])
        assert (found.value, found.is_dynamic) == ("3600000", True)
        alter_broker_configs(brokers, of, {}, [NAME])
        (found,) = describe_broker_configs(brokers, node, [NAME])
        assert found.is_default
    with pytest.raises(KafkaError):
        alter_broker_configs(brokers, node, {"log.dirs": "/elsewhere"})


def test_topic_configs_are_described_altered_and_validated(brokers: BrokerPool, shared_connection: Connection) -> None:
    Admin(shared_connection).create_topic("configs", 1, 1, {"max.message.bytes": "1000"})

    def largest() -> ConfigDescription:
        return next(each for each in describe_topic_configs(brokers, "configs") if each.name == "max.message.bytes")

    assert (largest().value, largest().own, largest().default) == ("1000", True, "1048588")
    alter_configs(brokers.any, TOPIC_RESOURCE, "configs", {"max.message.bytes": "5"}, [], validate_only=True)
    assert largest().value == "1000"
    alter_configs(brokers.any, TOPIC_RESOURCE, "configs", {"cleanup.policy": "compact"}, ["max.message.bytes"])
    assert (largest().value, largest().own) == ("1048588", False)
    with pytest.raises(KafkaError) as rejected:
        alter_configs(brokers.any, TOPIC_RESOURCE, "configs", {"max.message.bytes": "x"}, [])
    assert rejected.value.code == ErrorCode.INVALID_CONFIG
