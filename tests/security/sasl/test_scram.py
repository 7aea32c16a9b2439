"""SCRAM: the examples of RFC 7677 and of RFC 5802's rules, and that nothing but the right password gets in."""

from __future__ import annotations

import base64

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from moldau.core.base.pending import Pending
from moldau.security.errors import AuthenticationFailed
from moldau.security.sasl.scram import (
    ScramCredential,
    ScramLookupResult,
    ScramMechanism,
    ScramSaslServer,
    credential,
    salted_password,
    saslname_decoded,
)
from tests.support.scale import examples
from tests.support.security.scram_client import final_message

SHA256 = ScramMechanism.SCRAM_SHA_256
SHA512 = ScramMechanism.SCRAM_SHA_512
SECRET = b"of this broker"


def made(mechanism: ScramMechanism, password: str, salt: bytes = b"salt", iterations: int = 1) -> ScramCredential:
    return credential(mechanism, salted_password(mechanism, password, salt, iterations), salt, iterations)


def exchange(
    users: dict[str, ScramCredential], mechanism: ScramMechanism = SHA256, nonce: str = "server"
) -> ScramSaslServer:
    def known(name: str, by_token: bool) -> ScramLookupResult:
        return ScramLookupResult(users.get(f"token {name}" if by_token else name), name.upper() if by_token else name)

    return ScramSaslServer(mechanism, known, nonce, SECRET)


def test_the_exchange_matches_the_example_of_rfc_7677() -> None:
    salt = base64.b64decode("W22ZaJ0SNY7soEsUEjb6gQ==")
    users = {"user": made(SHA256, "pencil", salt, 4096)}
    server = exchange(users, nonce="%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0")
    assert server.step(b"n,,n=user,r=rOprNGfwEbeRWgbNEkqO") == (
        b"r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096"
    )
    final = (
        b"c=biws,r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ="
    )
    assert server.step(final) == b"v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4="
    assert server.user == "user"
    with pytest.raises(AuthenticationFailed):
        server.step(final)


@pytest.mark.parametrize("mechanism", [SHA256, SHA512])
@settings(max_examples=examples(10))
@given(name=st.text("ab=,\u00fc", min_size=1), password=st.text(max_size=8), tried=st.text(max_size=8))
def test_only_the_right_password_gets_in(mechanism: ScramMechanism, name: str, password: str, tried: str) -> None:
    server = exchange({name: made(mechanism, password)}, mechanism)
    bare = f"n={name.replace('=', '=3D').replace(',', '=2C')},r=client"
    said = server.step(f"n,,{bare}".encode()).decode()
    final = final_message(mechanism, tried, bare, said)
    if tried == password:
        assert server.step(final.encode()).startswith(b"v=")
        assert server.user == name
    else:
        with pytest.raises(AuthenticationFailed, match="invalid credentials"):
            server.step(final.encode())
        assert server.user is None


@pytest.mark.parametrize("salt", [b"\x01\xff" * 10, b"0123456789abcdefghijklmnop", b"x" * 64])
def test_an_unknown_user_gets_a_plausible_salt_and_iteration_count(salt: bytes) -> None:
    """A salt of another form, or other iterations, would tell one from the other."""
    alice = made(SHA256, "pencil", salt, 8192)
    server = ScramSaslServer(SHA256, lambda _name, _by_token: ScramLookupResult(None, like=alice), "server", SECRET)
    said = dict(part.split("=", 1) for part in server.step(b"n,,n=nobody,r=client").decode().split(","))
    shown = base64.b64decode(said["s"])
    assert (said["i"], len(shown), shown.isalnum()) == ("8192", len(salt), salt.isalnum())
    assert shown != salt


def test_an_unknown_user_fails_like_a_wrong_password() -> None:
    said = [exchange({}).step(b"n,,n=nobody,r=client") for _ in range(2)]
    assert said[0] == said[1]
    assert said[0].endswith(b",i=4096")
    server = exchange({})
    first = server.step(b"n,,n=nobody,r=client").decode()
    with pytest.raises(AuthenticationFailed, match="invalid credentials"):
        server.step(final_message(SHA256, "x", "n=nobody,r=client", first).encode())


@pytest.mark.parametrize(
    "first",
    [
        b"",
        b"n,,",
        b"n,,n=,r=x",
        b"p=tls-unique,,n=user,r=x",
        b"n,,n=us=er,r=x",
        b"n,,r=x,n=user",
        b"\xff",
        b"n,,m=x,n=user,r=y",
        b"n,,n=user,r=y,m=x",
        b"n,a=other,n=user,r=x",
        b"n,,n=user,r=",
    ],
)
def test_a_malformed_first_message_fails_the_login(first: bytes) -> None:
    with pytest.raises(AuthenticationFailed):
        exchange({"user": made(SHA256, "pencil")}).step(first)


def prove(server: ScramSaslServer, bare: str, password: str) -> bytes:
    first = server.step(f"n,,{bare}".encode())
    assert isinstance(first, bytes)
    answer = server.step(final_message(SHA256, password, bare, first.decode()).encode())
    assert isinstance(answer, bytes)
    return answer


def test_a_delegation_token_speaks_for_its_owner() -> None:
    users = {"user": made(SHA256, "pencil"), "token id": made(SHA256, "hmac")}
    server = exchange(users)
    prove(server, "n=id,r=client,tokenauth=true", "hmac")
    assert (server.user, server.by_token) == ("ID", True)
    for bare, password in (("n=user,r=c,tokenauth=true", "pencil"), ("n=id,r=c", "hmac")):
        with pytest.raises(AuthenticationFailed):
            prove(exchange(users), bare, password)
    other = exchange(users)
    prove(other, "n=user,r=client,unheard=of", "pencil")
    assert (other.user, other.by_token) == ("user", False)


def test_credentials_may_be_looked_up_asynchronously() -> None:
    pending: Pending[ScramLookupResult] = Pending()
    server = ScramSaslServer(SHA256, lambda _name, _by_token: pending, "server", SECRET)
    answers: list[object] = []
    waiting = server.step(b"n,,n=user,r=client")
    assert isinstance(waiting, Pending)
    waiting.then(answers.append)
    pending.complete(ScramLookupResult(made(SHA256, "pencil"), "user", 5))
    (first,) = answers
    assert isinstance(first, bytes)
    server.step(final_message(SHA256, "pencil", "n=user,r=client", first.decode()).encode())
    assert (server.user, server.expires_ms) == ("user", 5)


@pytest.mark.parametrize("spoil", ["nonce", "binding", "proof", "short", "base64"])
def test_a_tampered_final_message_fails_the_login(spoil: str) -> None:
    server = exchange({"user": made(SHA256, "pencil")})
    said = server.step(b"n,,n=user,r=client").decode()
    final = final_message(SHA256, "pencil", "n=user,r=client", said)
    proof = final.rpartition("p=")[2]
    short = base64.b64encode(base64.b64decode(proof)[:-1]).decode()
    spoiled = {
        "nonce": final.replace("server", "Server"),
        "binding": final.replace("biws", "eSws"),
        "proof": final.replace(proof, base64.b64encode(bytes(32)).decode()),
        "short": final.replace(proof, short),
        "base64": final.replace(proof, proof[:-2]),
    }[spoil]
    with pytest.raises(AuthenticationFailed):
        server.step(spoiled.encode())
    assert server.user is None


def test_older_librdkafka_says_its_nonce_twice() -> None:
    server = exchange({"user": made(SHA256, "pencil")})
    said = server.step(b"n,,n=user,r=client")
    assert isinstance(said, bytes)
    proof = final_message(SHA256, "pencil", "n=user,r=client", said.decode(), nonce="client")
    assert proof.startswith("c=biws,r=clientclientserver,")
    server.step(proof.encode())
    assert server.user == "user"


def test_sasl_names_are_decoded_and_the_repr_hides_the_salt() -> None:
    assert saslname_decoded("a=2Cb=3Dc") == "a,b=c"
    assert [each.sasl_name for each in ScramMechanism] == ["SCRAM-SHA-256", "SCRAM-SHA-512"]
    assert "salt" not in repr(made(SHA256, "pencil"))
