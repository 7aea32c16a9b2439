"""The client's side of SASL against the server's; nonsense of a server: tests/client/net/test_authentication.py."""

from __future__ import annotations

import pytest

from moldau.security.errors import AuthenticationFailed
from moldau.security.sasl.plain import PlainSaslServer
from moldau.security.sasl.sasl_client import client_messages
from moldau.security.sasl.scram import ScramLookupResult, ScramMechanism, ScramSaslServer, credential, salted_password


@pytest.mark.parametrize("mechanism", ScramMechanism)
def test_both_sides_of_scram_prove_themselves(mechanism: ScramMechanism) -> None:
    known = credential(mechanism, salted_password(mechanism, "secret", b"salt", 4096), b"salt", 4096)
    there = ScramSaslServer(mechanism, lambda name, _by_token: ScramLookupResult(known, name), "theirs", b"")
    here = client_messages(mechanism.sasl_name, "a=b,c", "secret", "mine")
    first = there.step(next(here))
    assert isinstance(first, bytes)
    final = there.step(here.send(first))
    assert isinstance(final, bytes)
    with pytest.raises(StopIteration):
        here.send(final)
    assert there.user == "a=b,c"


def test_a_wrong_server_signature_fails_the_login() -> None:
    here = client_messages("SCRAM-SHA-256", "alice", "secret", "mine")
    next(here)
    here.send(b"r=mine1,s=c2FsdA==,i=4096")
    with pytest.raises(AuthenticationFailed, match="it may be another server"):
        here.send(b"v=AAAA")


def test_a_plain_login_takes_one_message() -> None:
    there = PlainSaslServer({"alice": "secret"})
    here = client_messages("PLAIN", "alice", "secret", "unused")
    assert there.step(next(here)) == b""
    assert there.user == "alice"
    with pytest.raises(StopIteration):
        here.send(b"")
