"""The SQL port accepts an access token as the password, and a session ends with its token or password."""

import ssl
import time
from contextlib import closing, contextmanager
from types import SimpleNamespace

import psycopg
import pytest

from moldau.client.admin import acls, users
from moldau.client.admin.admin_client import Admin
from moldau.client.net.user_logins import LoginTarget
from moldau.core.config.sasl_config import END_WITH_CREDENTIAL
from moldau.security import acl_text
from moldau.serialization.masks.rules import MaskingRules
from moldau.sql.postgres import ended_logins
from moldau.sql.postgres.backend import Backend
from moldau.sql.service.limits import SqlLimits
from tests.support.postgres_port import serving
from tests.support.security.certificates import Site
from tests.support.security.sasl_logins import SHA256
from tests.support.security.token_issuer import AUDIENCE, HOUR_S, claims, encoded, key_set, token
from tests.support.tenants import PASSWORD, tenant_broker
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow


@contextmanager
def port_of(directory, end_with_credential):
    """Run a broker and its SQL port. Yield the broker's site, and a function that connects to the port."""
    (directory / "keys.json").write_bytes(key_set())
    settings = {
        "sasl.enabled.mechanisms": "PLAIN,SCRAM-SHA-256,OAUTHBEARER",
        "sasl.oauthbearer.jwks.endpoint.url": (directory / "keys.json").as_uri(),
        "sasl.oauthbearer.expected.audience": AUDIENCE,
        "moldau.oauthbearer.sub.prefix": "oidc-",
        END_WITH_CREDENTIAL: end_with_credential,
    }
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(Site(directory).broker)
    with pytest.MonkeyPatch.context() as patch, tenant_broker(directory / "data", settings, ()) as site:
        patch.setattr(ended_logins, "TOKENS_EVERY_S", 0.02)
        patch.setattr(ended_logins, "PASSWORDS_EVERY_S", 0.02)
        backend = Backend(LoginTarget("", site.root), SqlLimits(), MaskingRules())
        with closing(backend), serving(backend, tls) as url:

            def connect(user, password):
                return closing(psycopg.connect(url, user=user, password=password, sslmode="require", autocommit=True))

            yield site, connect


@pytest.fixture(scope="module")
def port(tmp_path_factory):
    with port_of(tmp_path_factory.mktemp("port"), "true") as port:
        yield port


def access_token(age_s=0, **changed):
    return token(claims(int(time.time()) - age_s, **changed))


def end_of(client):
    """Wait until the server ends a session that starts no query, and return its last message."""
    errors = []

    def has_ended():
        try:
            client.execute("SET application_name = 'waiting'")
        except psycopg.OperationalError as error:
            errors.append(str(error))
        return errors

    wait_until(has_ended, "the session ends")
    return errors[0]


def await_password_checks(monkeypatch):
    """Wait until a whole check of a session's password has begun and ended."""
    calls = []
    check = ended_logins._is_rejected
    with monkeypatch.context() as patch:
        patch.setattr(ended_logins, "_is_rejected", lambda pool: calls.append(pool) or check(pool))
        wait_until(lambda: len(calls) > 1, "the password is checked")


def test_a_token_has_the_rights_and_the_name_of_its_own_user(port):
    site, connect = port
    for topic in ("sales", "salaries"):
        Admin(site.root).create_topic(topic, 1, 1, {})
    acls.create_acls(site.root, acl_text.parse("allow User:oidc-alice read on topic sales"))
    with connect("root", access_token(padding="x" * 15_000)) as client:
        assert client.execute("SHOW TABLES").fetchall() == [("sales",)]
        assert client.execute("SELECT current_user").fetchone() == ("alice",)


def test_a_token_cannot_end_the_sessions_of_a_user_with_the_same_name(port):
    site, connect = port
    site.add_user("alice")
    own = access_token()
    with connect("alice", PASSWORD) as namesake, connect("alice", own) as first, connect("other", own) as second:
        ends = [
            first.execute(f"select pg_terminate_backend({client.info.backend_pid})").fetchone()
            for client in (namesake, second)
        ]
    assert ends == [(False,), (True,)]


@pytest.mark.parametrize(
    ("changed", "error"),
    [({"age_s": HOUR_S + 1}, "access token has expired"), ({"aud": "other"}, "rejected the access token")],
)
def test_an_invalid_token_is_rejected(port, changed, error):
    _, connect = port
    with pytest.raises(psycopg.OperationalError, match=error):
        connect("alice", access_token(**changed))


@pytest.mark.parametrize("payload", [b"[" * 5000, b'{"exp": ' + b"9" * 400 + b"}"], ids=["deep", "huge"])
def test_a_damaged_token_is_a_wrong_password(port, payload):
    _, connect = port
    with pytest.raises(psycopg.OperationalError, match="invalid credentials"):
        connect("alice", f"header.{encoded(payload)}.signature")


def test_a_password_that_looks_like_a_token_still_works(port):
    site, connect = port
    password = access_token(aud="other")
    users.set_password(site.root, "machine", password, [SHA256])
    with connect("machine", password) as client:
        assert client.info.parameter_status("session_authorization") == "machine"


def test_a_session_ends_when_its_token_expires(port, monkeypatch):
    _, connect = port
    with connect("alice", access_token(HOUR_S // 2)) as older, connect("alice", access_token()) as newer:
        monkeypatch.setattr(ended_logins, "time", SimpleNamespace(time=lambda: time.time() + HOUR_S * 0.75))
        assert "the access token has expired" in end_of(older)
        newer.execute("BEGIN")


def test_a_session_ends_when_its_password_changes_but_not_when_it_is_set_again(port, monkeypatch):
    site, connect = port
    site.add_user("ann")
    with connect("ann", PASSWORD) as client:
        await_password_checks(monkeypatch)
        site.add_user("ann")
        await_password_checks(monkeypatch)
        client.execute("BEGIN")
        users.set_password(site.root, "ann", "another", [SHA256])
        assert "the password was changed" in end_of(client)


def test_a_session_stays_if_the_broker_keeps_the_sessions_of_a_changed_password(tmp_path, monkeypatch):
    with port_of(tmp_path, "false") as (site, connect):
        site.add_user("ann")
        with connect("ann", PASSWORD) as client:
            await_password_checks(monkeypatch)
            users.set_password(site.root, "ann", "another", [SHA256])
            await_password_checks(monkeypatch)
            client.execute("BEGIN")
