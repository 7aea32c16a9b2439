"""The list of Kafka's broker configs against the running class of the peer."""

from __future__ import annotations

import re
import subprocess

import pytest

from moldau.core.config import kafka_keys
from tests.support import peer, requirements


def test_the_key_sets_are_disjoint() -> None:
    sets = (kafka_keys.PUBLIC, kafka_keys.INTERNAL, kafka_keys.PLUGINS, kafka_keys.REMOVED)
    assert sum(map(len, sets)) == len(frozenset().union(*sets))


@pytest.mark.parametrize(
    ("key", "known"),
    [
        ("log.dirs", True),
        ("super.users", True),
        ("zookeeper.connect", True),
        ("listener.name.internal.ssl.client.auth", True),
        ("listener.name.internal.scram-sha-512.sasl.jaas.config", True),
        ("listener.name.internal.no.such", False),
        ("rsm.config.bucket", True),
        ("no.such.key", False),
    ],
)
def test_kafka_settings_are_recognized(key: str, known: bool) -> None:
    assert kafka_keys.is_kafka_setting(key) is known


@pytest.mark.parametrize(
    ("key", "why"),
    [
        ("ssl.keystore.location", "this security setting is not supported"),
        ("listener.name.internal.ssl.client.auth", "this security setting is not supported"),
        ("num.io.threads", "one event loop"),
        ("zookeeper.connect", "ZooKeeper was removed"),
        ("inter.broker.protocol.version", "replication between nodes"),
        ("log.message.format.version", "it was removed from Kafka"),
        ("share.coordinator.threads", "share groups"),
        ("telemetry.max.bytes", "client telemetry are not supported"),
        ("request.timeout.ms", "Moldau has no equivalent"),
    ],
)
def test_a_key_without_an_effect_has_a_reason(key: str, why: str) -> None:
    assert kafka_keys.no_effect_reason(key).startswith(why) or why in kafka_keys.no_effect_reason(key)


def test_dynamic_and_security_keys_are_classified() -> None:
    assert kafka_keys.DYNAMIC <= kafka_keys.NAMES | _DYNAMIC_ONLY
    assert kafka_keys.is_security("ssl.client.auth")
    assert kafka_keys.is_security("listener.name.x.sasl.jaas.config")
    assert not kafka_keys.is_security("max.connections")


@pytest.mark.external
def test_public_names_are_those_of_the_peer() -> None:
    requirements.need_peer()
    done = subprocess.run(peer.java("kafka.server.KafkaConfig"), capture_output=True, text=True, check=True, timeout=60)
    assert set(re.findall(r'<h4><a id="([^"]+)"', done.stdout)) == kafka_keys.PUBLIC | _DYNAMIC_ONLY


# Documented by that class, but set per topic and broker only while running; no key of a server.properties.
_DYNAMIC_ONLY = {
    "follower.replication.throttled.rate",
    "leader.replication.throttled.rate",
    "replica.alter.log.dirs.io.max.bytes.per.second",
}
