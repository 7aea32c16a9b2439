"""A second listener with SASL for a broker process of either kind: PLAIN, SCRAM, delegation tokens.

PLAIN lets in `alice` and `bob`; what SCRAM knows is made by the tests.
"""

from __future__ import annotations

from pathlib import Path
from typing import Any, NamedTuple

from tests.support.brokers.ports import free_port
from tests.support.brokers.process import BrokerProcess
from tests.support.security.sasl_logins import USERS

ALICE = ("alice", "secret")
BOB = ("bob", "b")
_KEY = "listener.name.sasl_plaintext"
_SCRAM = "org.apache.kafka.common.security.scram.ScramLoginModule required;"


class SaslListener(NamedTuple):
    """Where it is, and settings that log in there."""

    host: str
    port: int

    @property
    def bootstrap(self) -> str:
        return f"{self.host}:{self.port}"

    def librdkafka(self, mechanism: str = "PLAIN", user: str = ALICE[0], password: str = ALICE[1]) -> dict[str, Any]:
        """Settings of confluent-kafka and kcat."""
        return {
            "bootstrap.servers": self.bootstrap,
            "security.protocol": "SASL_PLAINTEXT",
            "sasl.mechanism": mechanism,
            "sasl.username": user,
            "sasl.password": password,
        }

    def python(self, mechanism: str = "PLAIN", user: str = ALICE[0], password: str = ALICE[1]) -> dict[str, Any]:
        """Settings of aiokafka and kafka-python."""
        return {
            "bootstrap_servers": self.bootstrap,
            "security_protocol": "SASL_PLAINTEXT",
            "sasl_mechanism": mechanism,
            "sasl_plain_username": user,
            "sasl_plain_password": password,
        }

    def java(self, file: Path, mechanism: str = "PLAIN", user: str = ALICE[0], password: str = ALICE[1]) -> str:
        """The path of a file with settings of Java's tools; our own commands take it too."""
        module = "plain.PlainLoginModule" if mechanism == "PLAIN" else "scram.ScramLoginModule"
        login = f'org.apache.kafka.common.security.{module} required username="{user}" password="{password}";'
        file.write_text(f"security.protocol=SASL_PLAINTEXT\nsasl.mechanism={mechanism}\nsasl.jaas.config={login}\n")
        return str(file)


def sasl_of(broker: BrokerProcess) -> SaslListener:
    """The listener that `add_sasl` gave a broker."""
    return SaslListener(broker.host, int(broker.more_listeners[0].rpartition(":")[2]))


def add_sasl(broker: BrokerProcess) -> SaslListener:
    """Have a broker that is not yet started open the listener."""
    place = SaslListener(broker.host, free_port())
    broker.more_listeners.append(f"SASL_PLAINTEXT://{place.bootstrap}")
    broker.configs.update(
        {
            "sasl.enabled.mechanisms": "PLAIN,SCRAM-SHA-256,SCRAM-SHA-512",
            f"{_KEY}.plain.sasl.jaas.config": USERS,
            f"{_KEY}.scram-sha-256.sasl.jaas.config": _SCRAM,
            f"{_KEY}.scram-sha-512.sasl.jaas.config": _SCRAM,
            "delegation.token.secret.key": "of the tests",
        }
    )
    return place
