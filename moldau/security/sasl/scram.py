"""Implements the server side of SCRAM-SHA-256 and SCRAM-SHA-512 (RFC 5802, 7677), and their stored credentials.

    client: n,,n=alice,r=CNONCE                 server: r=CNONCE+SNONCE,s=SALT,i=ITERATIONS
    client: c=biws,r=CNONCE+SNONCE,p=PROOF      server: v=SIGNATURE

Delegation tokens authenticate like passwords: `tokenauth=true` after the first nonce marks the name as a token id
(KIP-48). As in Kafka, there is no channel binding.

Clients must not find out which users exist. So an unknown user gets a stable fake salt that looks real. The whole
exchange runs, and then fails as it does for a wrong password.
"""

from __future__ import annotations

import base64
import binascii
import hashlib
import hmac
import re
from collections.abc import Callable
from enum import IntEnum
from typing import NamedTuple

from moldau.core.base.pending import Pending
from moldau.security.errors import AuthenticationFailed
from moldau.security.sasl.authenticator import SaslResult, SaslServer

ITERATIONS_MIN = 4096
ITERATIONS_MAX = 16384
SALT_BYTES = 20
BY_TOKEN = "tokenauth"

_CLIENT_FIRST = re.compile(
    r"(?P<gs2>[ny],(?:a=(?P<authzid>[^,]*))?,)"
    r"(?P<bare>n=(?P<name>[^,]+),r=(?P<nonce>[\x21-\x2b\x2d-\x7e]+)(?P<extensions>(?:,[A-Za-z]+=[^,]*)*))"
)
_CLIENT_FINAL = re.compile(
    r"(?P<bare>c=(?P<binding>[A-Za-z0-9+/=]+),r=(?P<nonce>[\x21-\x2b\x2d-\x7e]+)(?:,[A-Za-z]+=[^,]*)*)"
    r",p=(?P<proof>[A-Za-z0-9+/=]+)"
)
_ESCAPE = re.compile("=2C|=3D|=")
_LETTERS = b"0123456789abcdefghijklmnopqrstuvwxyz"


class ScramMechanism(IntEnum):
    """The SCRAM mechanisms, numbered as in Kafka."""

    SCRAM_SHA_256 = 1
    SCRAM_SHA_512 = 2

    @property
    def sasl_name(self) -> str:
        return self.name.replace("_", "-")

    @property
    def digest(self) -> str:
        """The name of the hash function in `hashlib`."""
        return "sha256" if self is ScramMechanism.SCRAM_SHA_256 else "sha512"


class ScramCredential(NamedTuple):
    """A stored SCRAM credential. Neither the password nor the client key can be derived from it."""

    salt: bytes
    stored_key: bytes
    server_key: bytes
    iterations: int

    def __repr__(self) -> str:
        return f"Credential(iterations={self.iterations})"


class ScramLookupResult(NamedTuple):
    """The result of looking up a name: its credential, the `user` it authenticates, and its expiry (wall clock).

    For an unknown name, `like` is another user's credential. The fake credential imitates its salt format and iteration
    count.
    """

    credential: ScramCredential | None
    user: str = ""
    expires_ms: int | None = None
    like: ScramCredential | None = None


# Looks up a name; the second argument tells whether it is a delegation token id.
ScramLookup = Callable[[str, bool], ScramLookupResult | Pending[ScramLookupResult]]


def salted_password(mechanism: ScramMechanism, password: str, salt: bytes, iterations: int) -> bytes:
    """Compute the SaltedPassword of RFC 5802. This is slow on purpose."""
    return hashlib.pbkdf2_hmac(mechanism.digest, password.encode(), salt, iterations)


def credential(mechanism: ScramMechanism, salted: bytes, salt: bytes, iterations: int) -> ScramCredential:
    """Derive the credential to store from a salted password."""
    client_key = hmac.digest(salted, b"Client Key", mechanism.digest)
    stored_key = hashlib.new(mechanism.digest, client_key).digest()
    return ScramCredential(salt, stored_key, hmac.digest(salted, b"Server Key", mechanism.digest), iterations)


class ScramSaslServer(SaslServer):
    """The server side of one SCRAM login.

    `nonce` is the server's random part, and `secret` seeds the fake salts of unknown users.
    """

    def __init__(self, mechanism: ScramMechanism, lookup: ScramLookup, nonce: str, secret: bytes) -> None:
        self._mechanism = mechanism
        self._lookup = lookup
        self._nonce = nonce
        self._secret = secret
        self._name = ""
        self._known = ScramLookupResult(None)
        # The client's proof is checked against this credential. It may be a fake credential, which no proof matches.
        self._used: ScramCredential | None = None
        self._binding = b""
        self._said = ""  # the messages exchanged so far, over which the signatures are computed

    def step(self, token: bytes) -> bytes | Pending[SaslResult]:
        try:
            text = token.decode()
        except UnicodeDecodeError:
            raise _malformed() from None
        return self._first(text) if self._used is None else self._final(text, self._used)

    def _first(self, text: str) -> bytes | Pending[SaslResult]:
        """Parse the client's first SCRAM message, look up the user, and return the server's challenge."""
        match = _CLIENT_FIRST.fullmatch(text)
        if match is None or match["extensions"].startswith(",m="):
            raise _malformed()
        self._name = saslname_decoded(match["name"])
        authzid = match["authzid"]
        if authzid and saslname_decoded(authzid) != self._name:
            raise AuthenticationFailed(
                "Authentication failed: Client requested an authorization id that is different from username"
            )
        self._binding = match["gs2"].encode()
        self._nonce = match["nonce"] + self._nonce
        extensions = dict(pair.split("=", 1) for pair in match["extensions"].split(",") if pair)
        self.by_token = extensions.get(BY_TOKEN, "").lower() == "true"
        result = self._lookup(self._name, self.by_token)
        if isinstance(result, ScramLookupResult):
            return self._challenge(match["bare"], result)
        return result.map(lambda known: self._challenge(match["bare"], known))

    def _challenge(self, client_first: str, known: ScramLookupResult) -> bytes:
        """Return the server's first SCRAM message, with a fake salt if the user is unknown."""
        self._known = known
        self.claimed = None if known.credential is None else known.user
        self._used = known.credential or self._fake_credential()
        salt = base64.b64encode(self._used.salt).decode()
        challenge = f"r={self._nonce},s={salt},i={self._used.iterations}"
        self._said = f"{client_first},{challenge}"
        return challenge.encode()

    def _final(self, text: str, used: ScramCredential) -> bytes:
        """Verify the proof in the client's final SCRAM message, and return the server's signature."""
        match = _CLIENT_FINAL.fullmatch(text)
        if match is None or self.user is not None:
            raise _malformed()
        # Compare only the end of the nonce, as Kafka does. Before version 2.6.1, librdkafka sends the client's part of
        # the nonce twice.
        if not match["nonce"].endswith(self._nonce) or _decoded(match["binding"]) != self._binding:
            raise AuthenticationFailed("Invalid client nonce or channel binding in the final client message.")
        digest = self._mechanism.digest
        auth_message = f"{self._said},{match['bare']}".encode()
        signature = hmac.digest(used.stored_key, auth_message, digest)
        proof = _decoded(match["proof"])
        client_key = bytes(one ^ other for one, other in zip(proof, signature, strict=False))
        stored = hashlib.new(digest, client_key).digest()
        size_matches = len(proof) == len(signature)
        if not hmac.compare_digest(stored, used.stored_key) or not size_matches or self._known.credential is None:
            raise AuthenticationFailed(
                "Authentication failed during authentication due to invalid credentials with SASL mechanism "
                + self._mechanism.sasl_name
            )
        self.user, self.expires_ms = self._known.user, self._known.expires_ms
        return b"v=" + base64.b64encode(hmac.digest(used.server_key, auth_message, digest))

    def _fake_credential(self) -> ScramCredential:
        """Invent a credential for an unknown user. It looks real, and is the same for each attempt."""
        seed = hmac.digest(self._secret, f"{self._mechanism.sasl_name} {self._name}".encode(), self._mechanism.digest)
        like = self._known.like
        if like is None:
            return ScramCredential(seed[:SALT_BYTES], seed, seed, ITERATIONS_MIN)
        salt = hashlib.shake_256(seed).digest(len(like.salt))
        if like.salt.isalnum():  # imitate the salts of Kafka's tools, which have only letters and digits
            salt = bytes(_LETTERS[byte % len(_LETTERS)] for byte in salt)
        return ScramCredential(salt, seed, seed, like.iterations)


def saslname_decoded(text: str) -> str:
    """Decode `=2C` and `=3D` in a SASL name to `,` and `=`. Raise AuthenticationFailed for any other `=`."""

    def unescape(match: re.Match[str]) -> str:
        if match[0] == "=":
            raise _malformed()
        return "," if match[0] == "=2C" else "="

    return _ESCAPE.sub(unescape, text)


def _decoded(text: str) -> bytes:
    try:
        return base64.b64decode(text, validate=True)
    except binascii.Error:
        raise _malformed() from None


def _malformed() -> AuthenticationFailed:
    return AuthenticationFailed("Invalid SCRAM message.")
