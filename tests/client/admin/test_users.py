"""Users and tokens as plain values. What brokers make of them: tests/interop/security/test_users.py."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from moldau.client.admin import users
from moldau.client.config import Connection
from moldau.client.errors import NotFound
from moldau.core.base.errors import KafkaError
from moldau.security.sasl.scram import ScramMechanism
from tests.support.brokers.in_process import InProcessBroker
from tests.support.security.sasl_logins import SETTINGS


@pytest.fixture(scope="module")
def broker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[InProcessBroker]:
    listeners = {"listeners": "SASL_PLAINTEXT://127.0.0.1:0,PLAINTEXT://127.0.0.1:0"}
    with InProcessBroker(tmp_path_factory.mktemp("users"), {**SETTINGS, **listeners}) as started:
        yield started


def connection(
    broker: InProcessBroker, user: str = "alice", password: str = "secret", mechanism: str = "PLAIN"
) -> Connection:
    settings = {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": mechanism, "sasl.username": user}
    return Connection(f"127.0.0.1:{broker.port}", {**settings, "sasl.password": password})


def test_scram_passwords_are_set_listed_and_deleted(broker: InProcessBroker) -> None:
    admin = connection(broker)
    users.set_password(admin, "carol", "pencil", list(ScramMechanism))
    (carol,) = users.users(admin, ["carol"])
    assert carol.mechanisms == {"SCRAM-SHA-256": users.ITERATIONS, "SCRAM-SHA-512": users.ITERATIONS}
    assert users.users(connection(broker, "carol", "pencil", "SCRAM-SHA-512")) == [carol]
    users.delete_user(admin, "carol", list(ScramMechanism))
    assert users.users(admin) == []
    with pytest.raises(NotFound, match="user carol has no SCRAM credentials"):
        users.users(admin, ["carol"])


def test_a_token_is_created_listed_renewed_and_expired(broker: InProcessBroker) -> None:
    admin = connection(broker)
    made = users.create_token(admin, None, ["bob"], 7_200_000)
    assert (made.owner, made.renewers, made.longest_ms - made.issued_ms) == ("alice", ("bob",), 7_200_000)
    assert "secret" not in repr(made)
    assert users.tokens(admin, ["bob"]) == [made]
    assert users.renew_token(connection(broker, "bob", "b"), made.id, 3_600_000) < made.expires_ms
    users.expire_token(admin, made.id)
    assert users.tokens(admin) == []
    with pytest.raises(NotFound, match=r"delegation token .* does not exist"):
        users.renew_token(admin, made.id)


def test_tokens_need_a_login(broker: InProcessBroker) -> None:
    open_port = broker.broker.endpoints[1].port
    with pytest.raises(KafkaError, match="need a login"):
        users.tokens(Connection(f"127.0.0.1:{open_port}", {}))
