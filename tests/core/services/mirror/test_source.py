"""A mirror logs in to its source, keeps the login secret, and explains failed connections."""

from __future__ import annotations

import base64
import json
import logging
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest

from moldau.cli.main import run
from moldau.client.admin.tenants import create_tenant
from moldau.client.admin.users import create_token, set_password
from moldau.client.config import Connection
from moldau.client.mirrors.mirror_admin import mirror_settings
from moldau.client.mirrors.source_login import login_settings
from moldau.core.base.errors import KafkaError
from moldau.core.config.broker_config import STANDARD_AUTHORIZER
from tests.support.brokers.kafka_properties import properties
from tests.support.brokers.ports import free_port
from tests.support.brokers.threaded_broker import ThreadedBroker
from tests.support.cli.commands import Commands
from tests.support.mirrors import NAME, mirror_control, promote_mirror, start_mirror, wait_until_caught_up
from tests.support.security import authorized_broker
from tests.support.security.certificates import Site
from tests.support.security.sasl_logins import SHA256, USERS
from tests.support.security.token_endpoint import Provider
from tests.support.security.token_issuer import AUDIENCE, ISSUER, claims, key_set, token
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

PASSWORD = "marked-password"


@pytest.fixture(scope="module")
def source(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SimpleNamespace]:
    """A broker with one record of 2 MB, and the client settings for its listeners."""
    directory = tmp_path_factory.mktemp("source")
    site = Site(directory)
    (directory / "keys").write_bytes(key_set())
    settings = {
        "listener.name.ssl.ssl.client.auth": "required",
        "listener.name.sasl_ssl.plain.sasl.jaas.config": USERS,
        "sasl.enabled.mechanisms": "PLAIN,SCRAM-SHA-256,OAUTHBEARER",
        "sasl.oauthbearer.expected.audience": AUDIENCE,
        "sasl.oauthbearer.expected.issuer": ISSUER,
        "sasl.oauthbearer.jwks.endpoint.url": (directory / "keys").as_uri(),
        "delegation.token.secret.key": "of the source",
        "message.max.bytes": "3000000",
        "authorizer.class.name": STANDARD_AUTHORIZER,
        "allow.everyone.if.no.acl.found": "true",
    }
    broker = ThreadedBroker(directory, site.keys() | settings)
    tls, sasl = (
        {"bootstrap.servers": f"127.0.0.1:{free_port()}", "security.protocol": protocol, "ssl.ca.location": site.ca}
        for protocol in ("SSL", "SASL_SSL")
    )
    broker.more_listeners += [f"SSL://{tls['bootstrap.servers']}", f"SASL_SSL://{sasl['bootstrap.servers']}"]
    with broker:
        connection = Connection.build(broker.bootstrap, "")
        set_password(connection, "carol", PASSWORD, [SHA256])
        assert run(["topic", "create", "orders", "-b", broker.bootstrap]) == 0
        producer = connection.producer({"message.max.bytes": 3_000_000})
        producer.produce("orders", bytes(2_000_000), partition=0)
        assert producer.flush(30) == 0
        scram = sasl | {"sasl.mechanism": "SCRAM-SHA-256", "sasl.username": "carol", "sasl.password": PASSWORD}
        yield SimpleNamespace(site=site, plaintext=broker.bootstrap, tls=tls, sasl=sasl, scram=scram)


@pytest.fixture
def target(tmp_path: Path) -> Iterator[ThreadedBroker]:
    with ThreadedBroker(
        tmp_path, {**authorized_broker.SETTINGS, "moldau.audit.dir": str(tmp_path / "audit")}
    ) as broker:
        yield broker


def from_config(target: ThreadedBroker, settings: dict[str, str]) -> dict[str, str]:
    path = target.directory / "old.properties"
    path.write_text(properties(settings))
    converted = login_settings(path)
    path.unlink()
    return converted


def assert_copied(target: ThreadedBroker) -> None:
    assert wait_until_caught_up(target.bootstrap).copied_offsets["orders", 0] == 1


def wait_for_problem(target: ThreadedBroker, text: str) -> None:
    with mirror_control(target.bootstrap) as control:
        wait_until(lambda: any(text in problem for problem in control.status().troubles), text, state=control.status)
        assert "other node" not in str(control.status())


def test_certificates_passwords_and_delegation_tokens_log_in(source, target: ThreadedBroker) -> None:
    certificate = source.tls | {"ssl.keystore.type": "PEM", "ssl.keystore.location": source.site.client("mirror")}
    plain = source.sasl | {"sasl.mechanism": "PLAIN", "sasl.username": "alice", "sasl.password": "secret"}
    issued = create_token(Connection.build(None, "", overrides=plain), None, [])
    password = base64.b64encode(issued.secret).decode()
    jaas = f'ScramLoginModule required username="{issued.id}" password="{password}" tokenauth="true";'
    start_mirror(target.bootstrap, "", from_config(target, certificate))
    assert_copied(target)
    with mirror_control(target.bootstrap) as control:
        for settings in (plain, source.scram | {"sasl.jaas.config": jaas}):
            control.alter(from_config(target, settings))
            assert_copied(target)


def test_an_access_token_is_requested_again_when_it_has_expired(source, target: ThreadedBroker) -> None:
    provider = Provider()
    provider.status = 401
    provider.answer = b'{"error": "invalid_client"}'
    threading.Thread(target=provider.server.serve_forever, args=(0.01,), daemon=True).start()
    try:
        start_mirror(target.bootstrap, "", from_config(target, source.sasl | provider.settings(extensions="pool=a")))
        wait_for_problem(target, "gave no access token: invalid_client")
        provider.status = 200
        provider.answer = b'{"access_token": "o.l.d", "expires_in": 0}'
        wait_for_problem(target, "invalid_token")
        provider.answer = json.dumps({"access_token": token(claims(int(time.time()), sub="mirror"))}).encode()
        assert_copied(target)
    finally:
        provider.server.shutdown()
        provider.server.server_close()


def test_a_renewed_token_must_be_for_the_same_tenant(source, target: ThreadedBroker) -> None:
    def answer(user: str) -> bytes:
        now_s = int(time.time())
        return json.dumps({"access_token": token(claims(now_s, sub=user, exp=now_s + 2)), "expires_in": 0}).encode()

    create_tenant(Connection.build(source.plaintext, ""), "red", {})
    provider = Provider()
    provider.answer = answer("mirror")
    threading.Thread(target=provider.server.serve_forever, args=(0.01,), daemon=True).start()
    try:
        start_mirror(target.bootstrap, "", from_config(target, source.sasl | provider.settings(scope="renewed")))
        assert_copied(target)
        provider.answer = answer("red/mirror")
        wait_for_problem(target, "the access token is for another tenant: 'red' instead of no tenant")
    finally:
        provider.server.shutdown()
        provider.server.server_close()


def test_the_status_names_the_cause_of_a_failed_connection(source, target: ThreadedBroker) -> None:
    start_mirror(target.bootstrap, source.plaintext, {"max.response.bytes": str(1 << 20)})
    wait_for_problem(target, "raise the mirror's max.response.bytes")
    with mirror_control(target.bootstrap) as control:
        for change, cause in (
            ({"sasl.password": "wrong"}, "invalid credentials"),
            ({"sasl.mechanism": "SCRAM-SHA-512"}, "not SCRAM-SHA-512"),
            ({"security.protocol": "SSL"}, "check security.protocol"),
            ({"ssl.ca.location": ""}, "TLS failed: unable to get local issuer certificate"),
            ({"security.protocol": "PLAINTEXT"}, "check security.protocol"),
            (source.tls, "CERTIFICATE_REQUIRED"),
        ):
            control.alter(from_config(target, source.scram | change))
            wait_for_problem(target, cause)


def test_the_login_stays_secret_and_ends_with_the_promotion(source, target: ThreadedBroker, caplog) -> None:
    login = from_config(target, source.scram)
    with caplog.at_level(logging.DEBUG, "moldau"), mirror_control(target.bootstrap) as control:
        start_mirror(target.bootstrap, "", login)
        assert_copied(target)
        assert mirror_settings(control.brokers, NAME)["login"] == ""
        with pytest.raises(KafkaError, match="Give the login again"):
            control.alter({"bootstrap.servers": source.plaintext})
    target.stop()
    assert run(["backup", "--data-dir", str(target.data_dir), str(target.directory / "backup")]) == 0
    files = [path for path in target.directory.rglob("*") if path.is_file()]
    assert [path for path in files if PASSWORD.encode() in path.read_bytes()] == []
    (key,) = [path for path in files if path.name == "moldau-mirror-key"]
    key.unlink()
    target.start()
    wait_for_problem(target, "has no key for the mirror's login")
    with mirror_control(target.bootstrap) as control:
        control.alter(login)
        assert_copied(target)
        promote_mirror(target.bootstrap)
        assert "login" not in mirror_settings(control.brokers, NAME)


def test_a_mirror_needs_the_right_to_create_acls(source, target: ThreadedBroker, capsys) -> None:
    Commands(target.bootstrap, capsys)("acl create allow User:ANONYMOUS alter-configs on cluster kafka-cluster")
    with pytest.raises(KafkaError, match="Cluster authorization failed"):
        start_mirror(target.bootstrap, source.plaintext)
