"""A SASL listener from its client's side: the gate, the mechanisms, failures, sessions that end."""

from __future__ import annotations

import logging
import struct
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from moldau.core.base.errors import ErrorCode
from moldau.core.protocol.api_keys import APIS
from moldau.core.protocol.messages.alter_user_scram_credentials import (
    AlterUserScramCredentialsRequest,
    AlterUserScramCredentialsResponse,
    ScramCredentialUpsertion,
)
from moldau.core.protocol.messages.api_versions import ApiVersionsRequest, ApiVersionsResponse
from moldau.core.protocol.messages.create_topics import CreatableTopic, CreateTopicsRequest, CreateTopicsResponse
from moldau.core.protocol.messages.fetch import FetchResponse
from moldau.core.protocol.messages.find_coordinator import FindCoordinatorRequest, FindCoordinatorResponse
from moldau.core.protocol.messages.join_group import JoinGroupRequest, JoinGroupRequestProtocol, JoinGroupResponse
from moldau.core.protocol.messages.leave_group import LeaveGroupRequest, LeaveGroupResponse
from moldau.core.protocol.messages.metadata import MetadataRequest, MetadataResponse
from moldau.core.protocol.messages.sasl_authenticate import SaslAuthenticateRequest, SaslAuthenticateResponse
from moldau.core.protocol.messages.sasl_handshake import SaslHandshakeRequest, SaslHandshakeResponse
from moldau.security.sasl.scram import ScramMechanism, salted_password
from tests.support.brokers.in_process import InProcessBroker
from tests.support.manual_clock import ManualClock
from tests.support.security.sasl_logins import by_scram
from tests.support.waiting import wait_until
from tests.support.wire.connection import Closed, Wire, frame
from tests.support.wire.share_member import ShareMember
from tests.support.wire.simple_requests import fetch_request, new_topic

USERS = 'org.apache.kafka.common.security.plain.PlainLoginModule required user_alice="secret" user_bob="b";'
SESSION_MS = 60_000  # none ends while a test runs: tests move the time of the proof instead
SETTINGS = {
    "listeners": "SASL_PLAINTEXT://127.0.0.1:0",
    "sasl.enabled.mechanisms": "PLAIN,SCRAM-SHA-256,SCRAM-SHA-512",
    "listener.name.sasl_plaintext.plain.sasl.jaas.config": USERS,
    "listener.name.sasl_plaintext.scram-sha-512.connections.max.reauth.ms": str(SESSION_MS),
    "connection.failed.authentication.delay.ms": "50",
}
ALICE = b"\0alice\0secret"
WRONG = b"\0alice\0wrong"


@pytest.fixture(scope="module")
def broker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[InProcessBroker]:
    with InProcessBroker(tmp_path_factory.mktemp("sasl"), SETTINGS) as broker:
        yield broker
        assert broker.errors == []


def versions(wire: Wire) -> ApiVersionsResponse:
    return wire.call(ApiVersionsRequest("test", "1"), ApiVersionsResponse, 3)


def handshake(wire: Wire, mechanism: str = "PLAIN", version: int = 1) -> SaslHandshakeResponse:
    return wire.call(SaslHandshakeRequest(mechanism), SaslHandshakeResponse, version)


def token(wire: Wire, data: bytes, version: int = 2) -> SaslAuthenticateResponse:
    return wire.call(SaslAuthenticateRequest(data), SaslAuthenticateResponse, version)


def served(wire: Wire) -> bool:
    return wire.call(MetadataRequest(topics=[]), MetadataResponse, 9).controller_id == 1


def set_user(broker: InProcessBroker, name: str, mechanism: ScramMechanism, password: str) -> None:
    with broker.connect() as wire:
        handshake(wire)
        token(wire, ALICE)
        salted = salted_password(mechanism, password, b"salt", 4096)
        wanted = ScramCredentialUpsertion(name, mechanism, 4096, b"salt", salted)
        request = AlterUserScramCredentialsRequest(upsertions=[wanted])
        answer = wire.call(request, AlterUserScramCredentialsResponse, 0)
        assert [(each.user, each.error_code) for each in answer.results] == [(name, 0)]


@pytest.mark.parametrize("version", [0, 1, 2])
def test_a_plain_login_lets_requests_through(broker: InProcessBroker, version: int) -> None:
    with broker.connect() as wire:
        assert versions(wire).error_code == 0
        assert handshake(wire).error_code == 0
        answer = token(wire, ALICE, version)
        assert (answer.error_code, answer.error_message, answer.session_lifetime_ms) == (0, "", 0)
        assert served(wire)
        assert versions(wire).error_code == 0


def test_handshake_version_0_is_followed_by_raw_tokens(broker: InProcessBroker) -> None:
    with broker.connect() as wire:
        assert handshake(wire, version=0).error_code == 0
        wire.send_frame(ALICE)
        assert wire._exactly(4) == struct.pack(">i", 0)
        assert served(wire)
    with broker.connect() as wire:
        handshake(wire, version=0)
        wire.send_frame(WRONG)
        assert wire.closed_by_broker()


@pytest.mark.parametrize("mechanism", list(ScramMechanism))
def test_a_scram_login_needs_the_right_user_and_password(broker: InProcessBroker, mechanism: ScramMechanism) -> None:
    set_user(broker, "carol", mechanism, "pencil")
    with broker.connect() as wire:
        assert bytes(by_scram(wire, "carol", "pencil", mechanism).auth_bytes).startswith(b"v=")
        assert served(wire)
    for user, password in (("carol", "pen"), ("nobody", "pencil")):
        with broker.connect() as wire:
            answer = by_scram(wire, user, password, mechanism)
            assert answer.error_code == ErrorCode.SASL_AUTHENTICATION_FAILED
            assert wire.closed_by_broker()


@pytest.mark.slow
@pytest.mark.parametrize("prelude", ["nothing", "versions", "handshake", "expired", "expired, then handshake"])
def test_any_other_api_before_the_login_closes_the_connection(broker: InProcessBroker, prelude: str) -> None:
    """Every API there is: but for SASL, and ApiVersions once, it ends the connection."""
    for key, api in APIS.items():
        if key in (17, 36) or (key == 18 and prelude == "nothing"):
            continue
        with broker.connect() as wire:
            if prelude == "versions":
                versions(wire)
            elif prelude == "handshake":
                handshake(wire)
            elif prelude != "nothing":
                handshake(wire)
                assert token(wire, ALICE).error_code == 0
                broker.on_loop(lambda: [_expired(session) for session in broker.broker.listeners.clients._sessions])
                if prelude != "expired":
                    assert handshake(wire).error_code == 0
            wire.send_frame(frame(api.request(), api.min_version, 7))
            assert wire.closed_by_broker(), api.name


def test_the_log_says_that_a_login_is_missing(broker: InProcessBroker, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO, "moldau.server")
    for expired, version, words in (
        (False, 9, "Metadata was sent before SASL authentication, which listener SASL_PLAINTEXT requires"),
        (False, 99, "API 3 version 99 is not supported"),
        (True, 9, "Metadata was sent after the SASL session expired"),
    ):
        caplog.clear()
        with broker.connect() as wire:
            if expired:
                handshake(wire)
                assert token(wire, ALICE).error_code == 0
                broker.on_loop(lambda: [_expired(session) for session in broker.broker.listeners.clients._sessions])
            wire.send_frame(struct.pack(">hhihb", 3, version, 1, -1, 0))
            assert wire.closed_by_broker()
        assert words in caplog.text


def test_requests_after_a_failed_login_are_not_handled(broker: InProcessBroker) -> None:
    with broker.connect() as wire:
        handshake(wire)
        failed = wire.send(SaslAuthenticateRequest(WRONG), 2)
        wire.send(SaslAuthenticateRequest(ALICE), 2)
        wire.send(MetadataRequest(topics=[]), 9)
        answer = wire.receive(failed, SaslAuthenticateResponse, 2)
        assert answer.error_code == ErrorCode.SASL_AUTHENTICATION_FAILED
        assert answer.error_message == "Authentication failed: Invalid username or password"
        assert wire.closed_by_broker()


def test_the_list_of_mechanisms_comes_with_a_refusal_too(broker: InProcessBroker) -> None:
    with broker.connect() as wire:
        answer = handshake(wire, "GSSAPI")
        assert answer.error_code == ErrorCode.UNSUPPORTED_SASL_MECHANISM
        assert answer.mechanisms == ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"]
        assert wire.closed_by_broker()


@pytest.mark.parametrize("mechanism", ["", "GSSAPI"])
def test_asking_for_the_mechanisms_is_not_logged_as_a_failure(
    broker: InProcessBroker, caplog: pytest.LogCaptureFixture, mechanism: str
) -> None:
    with caplog.at_level(logging.INFO, "moldau"), broker.connect() as wire:
        assert "PLAIN" in handshake(wire, mechanism).mechanisms
        assert wire.closed_by_broker()
    assert ("mechanism is not enabled" in caplog.text) == bool(mechanism)


def test_an_unsupported_api_versions_request_can_be_retried(broker: InProcessBroker) -> None:
    with broker.connect() as wire:
        wire.send_frame(struct.pack(">hhihb", 18, 99, 1, -1, 0))
        assert struct.unpack_from(">ih", wire.receive_frame()) == (1, ErrorCode.UNSUPPORTED_VERSION)
        assert versions(wire).error_code == 0
        wire.send_frame(struct.pack(">hhihb", 18, 99, 1, -1, 0))
        assert wire.closed_by_broker()


def test_a_large_frame_before_the_login_closes_the_connection(broker: InProcessBroker) -> None:
    with broker.connect() as wire:
        with suppress(Closed):  # the broker need not take it all
            wire.send_bytes(struct.pack(">i", 50 << 20) + bytes(1 << 20))
        assert wire.closed_by_broker()


def test_a_session_that_is_over_serves_sasl_only(broker: InProcessBroker) -> None:
    set_user(broker, "dave", ScramMechanism.SCRAM_SHA_512, "pencil")
    with broker.connect() as wire, broker.connect() as other:
        for each in (wire, other):
            assert by_scram(each, "dave", "pencil", ScramMechanism.SCRAM_SHA_512).session_lifetime_ms == SESSION_MS
        broker.on_loop(lambda: [session._shut_gate() for session in broker.broker.listeners.clients._sessions])  # type: ignore[attr-defined]
        assert by_scram(wire, "dave", "pencil", ScramMechanism.SCRAM_SHA_512).error_code == 0
        assert served(wire)
        other.send(MetadataRequest(topics=[]), 9)
        assert other.closed_by_broker()


def test_a_session_is_renewed_once_a_second_at_most(tmp_path: Path) -> None:
    """The first renewal may come at any time: what proves the user may have been about to expire."""
    settings = {**SETTINGS, "connections.max.reauth.ms": str(SESSION_MS)}
    with InProcessBroker(tmp_path, settings, clock=ManualClock()) as broker, broker.connect() as wire:
        for _ in range(2):
            assert handshake(wire).error_code == 0
            assert token(wire, ALICE).error_code == 0
        assert handshake(wire).error_code == ErrorCode.ILLEGAL_SASL_STATE
        assert served(wire)


def test_a_session_is_renewed_behind_a_join_that_outlasts_it(broker: InProcessBroker) -> None:
    """The answer to the client's SaslHandshake comes behind that to its JoinGroup, however long that one waits."""
    join = JoinGroupRequest(
        "outlasts", 30_000, 60_000, protocol_type="consumer", protocols=[JoinGroupRequestProtocol("range", b"")]
    )
    with broker.connect() as leader, broker.connect() as wire:
        for each in (leader, wire):
            handshake(each)
            token(each, ALICE)
        leader.call(FindCoordinatorRequest("outlasts"), FindCoordinatorResponse, 3)  # which makes the groups' topic
        member = leader.call(join, JoinGroupResponse, 3).member_id
        joining = wire.send(join, 3)
        sessions = broker.broker.listeners.clients._sessions
        wait_until(lambda: broker.on_loop(lambda: any(each._responses.queue for each in sessions)), "it waits")  # type: ignore[attr-defined]
        broker.on_loop(lambda: [_an_hour_ago(each) for each in sessions])
        renewing = wire.send(SaslHandshakeRequest("PLAIN"), 1)
        wire.wait_delivered()
        broker.on_loop(lambda: [each._session_expired() for each in list(sessions) if each._responses.queue])  # type: ignore[attr-defined]
        assert leader.call(LeaveGroupRequest("outlasts", member), LeaveGroupResponse, 2).error_code == 0
        assert wire.receive(joining, JoinGroupResponse, 3).error_code == 0
        assert wire.receive(renewing, SaslHandshakeResponse, 1).error_code == 0
        assert token(wire, ALICE).error_code == 0
        assert served(wire)


@pytest.mark.parametrize("api", ["Fetch", "ShareFetch"])
def test_a_fetch_does_not_outlast_the_session(broker: InProcessBroker, api: str) -> None:
    """A Fetch may be asked to wait for days: it must not go on reading for somebody whose right has ended."""
    with broker.connect() as wire, broker.connect() as writer:
        for each in (wire, writer):
            handshake(each)
            token(each, ALICE)
        topic = new_topic(writer)
        if api == "Fetch":
            wire.send(fetch_request(topic, max_wait_ms=60_000), 12)
        else:
            wire.send(ShareMember(wire, "workers", topic).join().fetch_request(wait_ms=60_000), 2)
        sessions = broker.broker.listeners.clients._sessions
        wait_until(lambda: broker.on_loop(lambda: any(each._responses.queue for each in sessions)), "it waits")  # type: ignore[attr-defined]
        broker.on_loop(lambda: [each._session_expired() for each in list(sessions)])  # type: ignore[attr-defined]
        assert wire.closed_by_broker()
        handshake(writer)  # who waits for nothing may still renew it


def test_a_fetch_that_waits_leaves_time_to_renew_the_session(broker: InProcessBroker) -> None:
    set_user(broker, "erin", ScramMechanism.SCRAM_SHA_512, "pencil")
    with broker.connect() as wire, broker.connect() as alice:
        handshake(alice)
        token(alice, ALICE)
        topic = new_topic(alice)
        assert by_scram(wire, "erin", "pencil", ScramMechanism.SCRAM_SHA_512).session_lifetime_ms == SESSION_MS
        # Two seconds are left of it by the clock that bounds the wait; the connection itself stays open.
        broker.on_loop(
            lambda: [_ago(session, SESSION_MS - 2000) for session in broker.broker.listeners.clients._sessions]
        )
        asked = wire.send(fetch_request(topic, max_wait_ms=60_000), 12)
        assert wire.receive(asked, FetchResponse, 12).error_code == 0
        assert served(wire)


def test_a_connection_that_does_not_log_in_is_closed(tmp_path: Path) -> None:
    clock = ManualClock()
    with (
        InProcessBroker(tmp_path, SETTINGS, clock=clock) as broker,
        broker.connect() as alice,
        broker.connect() as nobody,
    ):
        handshake(alice)
        token(alice, ALICE)
        versions(nobody)
        for _ in range(2):
            clock.advance(20_000)
            broker.on_loop(broker.broker.time_moved)
        assert nobody.closed_by_broker()
        assert served(alice)


def test_another_user_cannot_take_a_session_over(broker: InProcessBroker) -> None:
    with broker.connect() as wire:
        handshake(wire)
        token(wire, ALICE)
        broker.on_loop(lambda: [_an_hour_ago(session) for session in broker.broker.listeners.clients._sessions])
        assert handshake(wire).error_code == 0
        assert token(wire, b"\0bob\0b").error_code == ErrorCode.SASL_AUTHENTICATION_FAILED
        assert wire.closed_by_broker()


def test_sasl_requests_on_a_plaintext_listener_are_illegal_but_not_fatal(tmp_path: Path) -> None:
    with InProcessBroker(tmp_path) as broker, broker.connect() as wire:
        assert handshake(wire).error_code == ErrorCode.ILLEGAL_SASL_STATE
        assert token(wire, ALICE).error_code == ErrorCode.ILLEGAL_SASL_STATE
        assert served(wire)


def test_the_authorizer_gets_the_logged_in_user(tmp_path: Path) -> None:
    asked = {
        "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "super.users": "User:alice",
    }
    outcomes: list[int] = []
    with InProcessBroker(tmp_path, {**SETTINGS, **asked}) as broker:
        for proof in (b"\0bob\0b", ALICE):
            with broker.connect() as wire:
                handshake(wire)
                assert token(wire, proof).error_code == 0
                request = CreateTopicsRequest([CreatableTopic("t", 1, 1)], 1000)
                (result,) = wire.call(request, CreateTopicsResponse, 5).topics
                outcomes.append(result.error_code)
    assert outcomes == [ErrorCode.TOPIC_AUTHORIZATION_FAILED, 0]


def _expired(session: object) -> None:
    session._shut_gate()  # type: ignore[attr-defined]
    _an_hour_ago(session)


def _an_hour_ago(session: object) -> None:
    _ago(session, 3_600_000)


def _ago(session: object, ms: int) -> None:
    """As if it had been proven so much earlier who is there."""
    authentication = session._authentication  # type: ignore[attr-defined]
    authentication._authenticated_ms -= ms
    authentication._renewable_from_ms -= ms
