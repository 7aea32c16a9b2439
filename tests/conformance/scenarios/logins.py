"""Logging in at a listener with SASL, and delegation tokens: who may make, renew, end and see them.

Secrets and ids are made up by each broker, so a token is noted by its names, times and lengths.
"""

from __future__ import annotations

from typing import Any

from moldau.core.protocol.messages.create_delegation_token import (
    CreatableRenewers,
    CreateDelegationTokenRequest,
    CreateDelegationTokenResponse,
)
from moldau.core.protocol.messages.describe_delegation_token import (
    DescribeDelegationTokenOwner,
    DescribeDelegationTokenRequest,
    DescribeDelegationTokenResponse,
)
from moldau.core.protocol.messages.expire_delegation_token import (
    ExpireDelegationTokenRequest,
    ExpireDelegationTokenResponse,
)
from moldau.core.protocol.messages.renew_delegation_token import (
    RenewDelegationTokenRequest,
    RenewDelegationTokenResponse,
)
from moldau.core.protocol.messages.sasl_authenticate import SaslAuthenticateResponse
from tests.conformance.asking import Ask, scenario
from tests.support.security.sasl_listener import ALICE, BOB
from tests.support.security.sasl_logins import by_password, by_token, handshake
from tests.support.wire.connection import Wire

HOUR_MS = 3_600_000
DAY_MS = 24 * HOUR_MS


def login(ask: Ask, user: tuple[str, str] = ALICE) -> Wire:
    wire = ask.at_the_gate()
    assert by_password(wire, *user).error_code == 0
    return wire


def make(ask: Ask, wire: Wire, *, version: int = 3, used: bool = True, **given: Any) -> CreateDelegationTokenResponse:
    """A token, noted by what both brokers have in common; if it is to be used, the broker knows it by then."""
    request = CreateDelegationTokenRequest(**{"max_lifetime_ms": -1, **given})
    made = wire.call(request, CreateDelegationTokenResponse, version)
    ask.note(f"CreateDelegationToken v{version}", _made(made))
    if used and not made.error_code:
        ask.until("the token is known", lambda: made.token_id in {each.token_id for each in _all(wire)})
    return made


def _made(made: CreateDelegationTokenResponse) -> dict[str, Any]:
    issued = made.issue_timestamp_ms
    return {
        "error_code": made.error_code,
        "owner": (made.principal_type, made.principal_name),
        "requester": (made.token_requester_principal_type, made.token_requester_principal_name),
        "issued": issued if issued <= 0 else "<time of the run>",
        "expires after": made.expiry_timestamp_ms - issued,
        "at most after": made.max_timestamp_ms - issued,
        "lengths": (len(made.token_id), len(made.hmac)),
    }


def _all(wire: Wire) -> list[Any]:
    answer = wire.call(DescribeDelegationTokenRequest(None), DescribeDelegationTokenResponse, 3)
    assert answer.error_code == 0
    return answer.tokens


def renew(ask: Ask, wire: Wire, made: CreateDelegationTokenResponse, period_ms: int, version: int = 2) -> None:
    request = RenewDelegationTokenRequest(made.hmac, period_ms)
    answer = wire.call(request, RenewDelegationTokenResponse, version)
    _note_change(ask, f"RenewDelegationToken v{version}", answer, made)


def expire(ask: Ask, wire: Wire, made: CreateDelegationTokenResponse, period_ms: int, version: int = 2) -> None:
    request = ExpireDelegationTokenRequest(made.hmac, period_ms)
    answer = wire.call(request, ExpireDelegationTokenResponse, version)
    _note_change(ask, f"ExpireDelegationToken v{version}", answer, made)


def _note_change(ask: Ask, label: str, answer: Any, made: CreateDelegationTokenResponse) -> None:
    """In hours since the token was made: a run takes far less than one."""
    expires_ms = answer.expiry_timestamp_ms
    shown = expires_ms if expires_ms <= 0 else f"{(expires_ms - made.issue_timestamp_ms) // HOUR_MS} h"
    ask.note(label, {"error_code": answer.error_code, "expires": shown})


def describe(ask: Ask, wire: Wire, *owners: str, version: int = 3) -> None:
    """Those of some owners; names are the scenario's own, so that others' tokens are not among them."""
    asked = [DescribeDelegationTokenOwner("User", name) for name in owners]
    answer = wire.call(DescribeDelegationTokenRequest(asked), DescribeDelegationTokenResponse, version)
    found = sorted(
        (each.principal_name, each.token_requester_principal_name, sorted(who.principal_name for who in each.renewers))
        for each in answer.tokens
    )
    ask.note(f"DescribeDelegationToken v{version}", {"error_code": answer.error_code, "tokens": found})


def user(name: str) -> dict[str, str]:
    return {"owner_principal_type": "User", "owner_principal_name": name}


def note_login(ask: Ask, label: str, wire: Wire, answer: SaslAuthenticateResponse) -> None:
    closed = bool(answer.error_code) and wire.closed_by_broker()
    ask.note(label, {"code": answer.error_code, "message": answer.error_message, "closed": closed})


@scenario
def login_with_a_wrong_password(ask: Ask) -> None:
    """PLAIN with a wrong password, or for nobody: the same words, and the connection ends."""
    for label, name, password in (("wrong", "alice", "x"), ("nobody", "carol", "x"), ("no password", "alice", "")):
        wire = ask.at_the_gate()
        note_login(ask, label, wire, by_password(wire, name, password))


@scenario
def login_by_an_unknown_mechanism(ask: Ask) -> None:
    """A mechanism that is not enabled is answered with those that are."""
    wire = ask.at_the_gate()
    answer = handshake(wire, "OAUTHBEARER")
    ask.note("SaslHandshake", {"code": answer.error_code, "mechanisms": sorted(answer.mechanisms)})
    ask.note("closed", wire.closed_by_broker())


@scenario
def token_on_an_open_listener(ask: Ask) -> None:
    """Where nobody has to say who they are, nothing is told of tokens."""
    nothing = CreateDelegationTokenResponse()
    ask.note("create", _made(ask.quiet(CreateDelegationTokenRequest(), CreateDelegationTokenResponse, 3)))
    renew(ask, ask.wire, nothing, -1)
    expire(ask, ask.wire, nothing, -1)
    describe(ask, ask.wire, "alice")


@scenario
def token_made(ask: Ask) -> None:
    """A token speaks for who asked, lasts a day until it is renewed, and a week at most."""
    wire = login(ask)
    for version in (1, 2, 3):
        make(ask, wire, version=version, used=False)


@scenario
def token_made_for_a_while(ask: Ask) -> None:
    """A shorter lifetime bounds both times; one longer than the broker's is cut; zero asks for the longest."""
    wire = login(ask)
    for lifetime_ms in (HOUR_MS, 3 * DAY_MS, 30 * DAY_MS, 0):
        make(ask, wire, max_lifetime_ms=lifetime_ms, used=False)


@scenario
def token_made_for_somebody_else(ask: Ask) -> None:
    """Without an authorizer everybody may make a token for everybody; the answer says who asked."""
    make(ask, login(ask), used=False, **user(ask.name("owner")))


@scenario
def token_made_with_renewers(ask: Ask) -> None:
    """Renewers are users: other kinds of principals are refused."""
    wire = login(ask)
    make(ask, wire, **user(ask.name("owner")), renewers=[CreatableRenewers("User", "bob")])
    make(ask, wire, renewers=[CreatableRenewers("User", "bob"), CreatableRenewers("Group", "g")])
    describe(ask, wire, ask.name("owner"))


@scenario
def token_renewed(ask: Ask) -> None:
    """The owner has a token last longer: for a day, for less, but not beyond its longest time."""
    wire = login(ask)
    made = make(ask, wire, max_lifetime_ms=12 * HOUR_MS)
    renew(ask, wire, made, -1)
    renew(ask, wire, made, 2 * HOUR_MS + 60_000, version=1)
    renew(ask, wire, made, 30 * DAY_MS)


@scenario
def token_renewed_by_others(ask: Ask) -> None:
    """A renewer may renew a token, a stranger may not, and one that is not there is not found."""
    alice = login(ask)
    bob = login(ask, BOB)
    renew(ask, bob, make(ask, alice, renewers=[CreatableRenewers("User", "bob")]), -1)
    renew(ask, bob, make(ask, alice), -1)
    renew(ask, bob, CreateDelegationTokenResponse(hmac=b"made up"), -1)


@scenario
def token_ended_after_a_while(ask: Ask) -> None:
    """A token is given an earlier end, and never one beyond its longest time."""
    wire = login(ask)
    made = make(ask, wire, max_lifetime_ms=12 * HOUR_MS)
    expire(ask, wire, made, 3 * HOUR_MS + 60_000, version=1)
    expire(ask, wire, made, 30 * DAY_MS)


@scenario
def token_ended_at_once(ask: Ask) -> None:
    """A negative time removes a token: it is shown and found no more."""
    wire = login(ask)
    made = make(ask, wire, **user(ask.name("owner")), renewers=[CreatableRenewers("User", "alice")])
    expire(ask, wire, made, -1)
    ask.until("the token is gone", lambda: made.token_id not in {each.token_id for each in _all(wire)})
    describe(ask, wire, ask.name("owner"))
    renew(ask, wire, made, -1)
    expire(ask, wire, made, -1)


@scenario
def token_ended_by_a_stranger(ask: Ask) -> None:
    """Who neither owns nor may renew a token cannot end it."""
    expire(ask, login(ask, BOB), make(ask, login(ask)), -1)


@scenario
def token_described(ask: Ask) -> None:
    """Tokens are found by their owner and by their renewers; nobody's names find none."""
    wire = login(ask)
    owner = ask.name("owner")
    renewer = ask.name("renewer")
    make(ask, wire, **user(owner), renewers=[CreatableRenewers("User", renewer)])
    make(ask, wire, **user(renewer))
    for asked in ((owner,), (renewer,), (owner, renewer), (ask.name("nobody"),), ()):
        describe(ask, wire, *asked)
    describe(ask, wire, owner, version=1)


@scenario
def token_logs_in(ask: Ask) -> None:
    """A token's id and secret log its owner in by SCRAM, for no longer than the token lasts."""
    made = make(ask, login(ask), max_lifetime_ms=12 * HOUR_MS)
    wire = ask.at_the_gate()
    answer = by_token(wire, made.token_id, bytes(made.hmac))
    ask.note("SaslAuthenticate", {"code": answer.error_code, "hours": round(answer.session_lifetime_ms / HOUR_MS)})


@scenario
def token_makes_no_tokens(ask: Ask) -> None:
    """Who logged in with a token may neither make tokens nor renew, end or see them."""
    made = make(ask, login(ask))
    wire = ask.at_the_gate()
    by_token(wire, made.token_id, bytes(made.hmac))
    make(ask, wire)
    renew(ask, wire, made, -1)
    expire(ask, wire, made, -1)
    describe(ask, wire, "alice")


@scenario
def token_with_a_wrong_secret(ask: Ask) -> None:
    """A token's id with another secret gets nobody in."""
    made = make(ask, login(ask))
    wire = ask.at_the_gate()
    note_login(ask, "SaslAuthenticate", wire, by_token(wire, made.token_id, b"made up"))
