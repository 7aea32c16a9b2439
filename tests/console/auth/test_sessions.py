"""Sessions and logins: how long they last, and that nothing goes from one to another."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from moldau.client.admin import users
from moldau.client.config import Connection
from moldau.client.net.user_logins import LoginTarget
from moldau.console.auth.sessions import SESSIONS_MAX, STREAMS_MAX, BrowserSessions, ClusterLogin
from moldau.core.config.sasl_config import END_WITH_CREDENTIAL
from tests.support.brokers.in_process import InProcessBroker
from tests.support.security.certificates import OURS, authority, issued
from tests.support.security.sasl_logins import SHA256
from tests.support.tenants import tenant_broker

TARGET = LoginTarget("here", Connection.build("localhost:1", ""))


class Clock:
    now = 0.0

    def __call__(self) -> float:
        return self.now


def sessions(clock: Clock) -> BrowserSessions:
    return BrowserSessions(ThreadPoolExecutor(1), 60.0, clock)


def test_idle_sessions_end_with_all_their_logins() -> None:
    clock = Clock()
    kept = sessions(clock)
    session = kept.begin()
    login = kept.log_in(session, TARGET, TARGET.connection, "alice")
    clock.now = 50
    assert kept.find(session.id) is session
    clock.now = 100
    assert kept.find(session.id) is session
    assert not login.ended.is_set()
    clock.now = 159
    assert kept.find(session.id, used=False) is session  # a page that refreshes itself
    clock.now = 161
    assert kept.find(session.id) is None
    assert login.ended.is_set()


def test_a_login_changes_the_sessions_secrets() -> None:
    kept = sessions(Clock())
    session = kept.begin()
    before = session.id, session.csrf
    kept.log_in(session, TARGET, TARGET.connection, "alice")
    assert kept.find(before[0]) is None
    assert not session.has_csrf(before[1])
    assert session.has_csrf(session.csrf)


@pytest.mark.parametrize("ends", [True, False])
def test_a_session_ends_if_the_broker_ends_the_sessions_of_its_changed_password(tmp_path: Path, ends: bool) -> None:
    with tenant_broker(tmp_path, {END_WITH_CREDENTIAL: str(ends).lower()}, ()) as site:
        site.add_user("ann")
        kept = sessions(Clock())
        session = kept.begin()
        login = kept.log_in(session, LoginTarget("here", site.root), site.connection("ann"), "ann")
        kept.confirm(login)
        site.add_user("ann")  # sets the same password again
        kept.confirm(login)
        assert not login.ended.is_set()
        users.set_password(site.root, "ann", "another", [SHA256])
        kept.confirm(login)
        assert login.ended.is_set() == ends == (not session.logins)
        assert ("the password was changed" in str(session.notices)) == ends
        kept.close()


def test_users_share_nothing() -> None:
    kept = sessions(Clock())
    alice, bob = (kept.log_in(kept.begin(), TARGET, TARGET.with_token(name), name) for name in ("alice", "bob"))
    assert alice.cached("who", lambda connection: connection.settings["sasl.password"]).value == "alice"
    assert bob.cached("who", lambda connection: connection.settings["sasl.password"]).value == "bob"
    assert alice.store is not bob.store
    assert kept.anonymous_login(TARGET) is kept.anonymous_login(TARGET)


def test_browsers_without_cookies_do_not_push_out_users() -> None:
    clock = Clock()
    kept = sessions(clock)
    user = kept.begin()
    kept.log_in(user, TARGET, TARGET.connection, "alice")
    clock.now = 1
    for _ in range(SESSIONS_MAX + 5):
        kept.begin()
    assert kept.find(user.id) is user


def test_streams_are_bounded() -> None:
    login = sessions(Clock()).anonymous_login(TARGET)
    held = [login.stream() for _ in range(STREAMS_MAX)]
    assert all(each.__enter__() for each in held)
    with login.stream() as room:
        assert not room
    held[0].__exit__(None, None, None)
    with login.stream() as room:
        assert room


def test_connections_are_used_again(broker: InProcessBroker) -> None:
    target = LoginTarget("here", Connection.build(f"127.0.0.1:{broker.port}", ""))
    kept = sessions(Clock())
    login = kept.anonymous_login(target)
    with login.brokers() as first:
        first.any.versions()
    with login.brokers() as second:
        assert second is first
    kept.close()


@pytest.mark.slow
@pytest.mark.parametrize("trusted_by", ["ssl.ca.location", "SSL_CERT_FILE"])
def test_the_admin_client_trusts_the_same_ca_as_the_login(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, trusted_by: str
) -> None:
    keys = tmp_path / "keys.pem"
    trusted = tmp_path / "ca.pem"
    certificate = issued("broker", "127.0.0.1")
    keys.write_bytes(certificate.key + certificate.certificate)
    trusted.write_bytes(authority(OURS).certificate)
    listener = {
        "listeners": "SASL_SSL://127.0.0.1:0",
        "ssl.keystore.type": "PEM",
        "ssl.keystore.location": str(keys),
        "sasl.enabled.mechanisms": "PLAIN",
        "listener.name.sasl_ssl.plain.sasl.jaas.config": 'PlainLoginModule required user_alice="secret";',
    }
    settings = {"security.protocol": "SSL", "interceptor.classes": "known.to.Java.Only"}
    if trusted_by == "SSL_CERT_FILE":
        monkeypatch.setenv(trusted_by, str(trusted))
    else:
        settings[trusted_by] = str(trusted)
    with InProcessBroker(tmp_path / "data", listener) as broker, ThreadPoolExecutor(1) as executor:
        target = LoginTarget("c", Connection.build(f"127.0.0.1:{broker.port}", "", "", settings))
        admin = ClusterLogin(target, target.with_password("alice", "secret")[0], "alice", executor).admin()
        admin.create_topic("t", 2, 1, {})
        assert len(admin.new_topics(["t"])[0].partitions) == 2
