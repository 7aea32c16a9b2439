"""Users that an admin client creates, and logins that are rejected. test_logins.py has the successful ones."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest
from confluent_kafka import KafkaException
from confluent_kafka.admin import (
    AdminClient,
    ScramCredentialInfo,
    ScramMechanism,
    UserScramCredentialUpsertion,
)

from tests.support.brokers.in_process import InProcessBroker
from tests.support.scale import only_in_prove
from tests.support.waiting import wait_until

USERS = 'org.apache.kafka.common.security.plain.PlainLoginModule required user_alice="secret";'
SETTINGS = {
    "listeners": "SASL_PLAINTEXT://127.0.0.1:0",
    "sasl.enabled.mechanisms": "PLAIN,SCRAM-SHA-256,SCRAM-SHA-512",
    "listener.name.sasl_plaintext.plain.sasl.jaas.config": USERS,
}
PATIENCE_S = 30.0
MECHANISMS = ["PLAIN", "SCRAM-SHA-256", *only_in_prove("SCRAM-SHA-512")]
pytestmark = pytest.mark.slow


def of_librdkafka(broker: InProcessBroker, mechanism: str, password: str = "secret") -> dict[str, Any]:
    return {
        "bootstrap.servers": f"127.0.0.1:{broker.port}",
        "security.protocol": "SASL_PLAINTEXT",
        "sasl.mechanism": mechanism,
        "sasl.username": "alice",
        "sasl.password": password,
    }


@pytest.fixture(scope="module")
def secured(tmp_path_factory: pytest.TempPathFactory) -> Iterator[InProcessBroker]:
    """A broker with one user, who has a credential for every mechanism."""
    with InProcessBroker(tmp_path_factory.mktemp("sasl"), SETTINGS) as broker:
        admin = AdminClient(of_librdkafka(broker, "PLAIN"))
        for mechanism in (ScramMechanism.SCRAM_SHA_256, ScramMechanism.SCRAM_SHA_512):
            wanted = UserScramCredentialUpsertion("alice", ScramCredentialInfo(mechanism, 4096), b"secret")
            for future in admin.alter_user_scram_credentials([wanted]).values():
                future.result(PATIENCE_S)
        found = admin.describe_user_scram_credentials(["alice"])["alice"].result(PATIENCE_S)
        assert [info.iterations for info in found.scram_credential_infos] == [4096, 4096]
        yield broker


@pytest.mark.parametrize("mechanism", MECHANISMS)
def test_a_wrong_password_gets_nothing(secured: InProcessBroker, mechanism: str) -> None:
    errors: list[str] = []
    admin = AdminClient(
        {**of_librdkafka(secured, mechanism, "wrong"), "error_cb": lambda error: errors.append(error.name())}
    )
    with pytest.raises(KafkaException):
        admin.list_topics(timeout=2)

    def told() -> bool:
        admin.poll(0.1)
        return "_AUTHENTICATION" in errors

    wait_until(told, "the client is told that it may not")
