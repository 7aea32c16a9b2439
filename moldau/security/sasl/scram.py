"""SCRAM sends a salt to the client before the password is checked.

For an unknown user, the broker sends a fake salt with the format and iteration count of an existing user's. Create all
users with the same tool, so that real and fake salts look alike.

Implementation:
SCRAM-SHA-256 and SCRAM-SHA-512 (RFC 5802, 7677), server side, and the stored credentials.

    client: n,,n=alice,r=CNONCE          server: r=CNONCE+SNONCE,s=SALT,i=ITERATIONS
    client: c=biws,r=CNONCE+SNONCE,p=PROOF      server: v=SIGNATURE

Delegation tokens authenticate like passwords: `tokenauth=true` after the first nonce marks the name as a token id
(KIP-48). An unknown user goes through the whole exchange with a stable fake salt and fails like a wrong password, so
that clients cannot find out which names exist. No channel binding, as in Kafka.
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
    """Kafka's numbers."""

    SCRAM_SHA_256 = 1
    SCRAM_SHA_512 = 2

    @property
    def sasl_name(self) -> str:
        return self.name.replace("_", "-")

    @property
    def digest(self) -> str:
        """The hash's name."""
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

    `like`: for an unknown name, another user's credential, whose shape the fake one imitates.
    """

    credential: ScramCredential | None
    user: str = ""
    expires_ms: int | None = None
    like: ScramCredential | None = None


# Looks up a name; the second argument tells whether it is a delegation token id.
ScramLookup = Callable[[str, bool], ScramLookupResult | Pending[ScramLookupResult]]


def salted_password(mechanism: ScramMechanism, password: str, salt: bytes, iterations: int) -> bytes:
    """SaltedPassword of RFC 5802; slow on purpose."""
    return hashlib.pbkdf2_hmac(mechanism.digest, password.encode(), salt, iterations)


def credential(mechanism: ScramMechanism, salted: bytes, salt: bytes, iterations: int) -> ScramCredential:
    """The credential to store for a salted password."""
    client_key = hmac.digest(salted, b"Client Key", mechanism.digest)
    stored_key = hashlib.new(mechanism.digest, client_key).digest()
    return ScramCredential(salt, stored_key, hmac.digest(salted, b"Server Key", mechanism.digest), iterations)


class ScramSaslServer(SaslServer):
    """One authentication. `nonce`: the server's random part. `secret`: seeds the fake salts of unknown users."""

    def __init__(self, mechanism: ScramMechanism, lookup: ScramLookup, nonce: str, secret: bytes) -> None:
        self._mechanism = mechanism
        self._lookup = lookup
        self._nonce = nonce
        self._secret = secret
        self._name = ""
        self._known = ScramLookupResult(None)
        self._used: ScramCredential | None = None  # the real credential, or a fake one that no proof matches
        self._binding = b""
        self._said = ""  # the messages so far that the signatures cover

    def step(self, token: bytes) -> bytes | Pending[SaslResult]:
        try:
            text = token.decode()
        except UnicodeDecodeError:
            raise _malformed() from None
        return self._first(text) if self._used is None else self._final(text, self._used)

    def _first(self, text: str) -> bytes | Pending[SaslResult]:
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
        found = self._lookup(self._name, self.by_token)
        if isinstance(found, ScramLookupResult):
            return self._challenge(match["bare"], found)
        return found.map(lambda known: self._challenge(match["bare"], known))

    def _challenge(self, said: str, known: ScramLookupResult) -> bytes:
        self._known = known
        self.claimed = None if known.credential is None else known.user
        self._used = known.credential or self._fake_credential()
        salt = base64.b64encode(self._used.salt).decode()
        answer = f"r={self._nonce},s={salt},i={self._used.iterations}"
        self._said = f"{said},{answer}"
        return answer.encode()

    def _final(self, text: str, used: ScramCredential) -> bytes:
        match = _CLIENT_FINAL.fullmatch(text)
        if match is None or self.user is not None:
            raise _malformed()
        # librdkafka before 2.6.1 puts its own nonce before it once more; Kafka looks at the end only.
        if not match["nonce"].endswith(self._nonce) or _decoded(match["binding"]) != self._binding:
            raise AuthenticationFailed("Invalid client nonce or channel binding in the final client message.")
        digest = self._mechanism.digest
        said = f"{self._said},{match['bare']}".encode()
        signature = hmac.digest(used.stored_key, said, digest)
        proof = _decoded(match["proof"])
        client_key = bytes(one ^ other for one, other in zip(proof, signature, strict=False))
        stored = hashlib.new(digest, client_key).digest()
        held = len(proof) == len(signature)
        if not hmac.compare_digest(stored, used.stored_key) or not held or self._known.credential is None:
            raise AuthenticationFailed(
                "Authentication failed during authentication due to invalid credentials with SASL mechanism "
                + self._mechanism.sasl_name
            )
        self.user, self.expires_ms = self._known.user, self._known.expires_ms
        return b"v=" + base64.b64encode(hmac.digest(used.server_key, said, digest))

    def _fake_credential(self) -> ScramCredential:
        seed = hmac.digest(self._secret, f"{self._mechanism.sasl_name} {self._name}".encode(), self._mechanism.digest)
        like = self._known.like
        if like is None:
            return ScramCredential(seed[:SALT_BYTES], seed, seed, ITERATIONS_MIN)
        salt = hashlib.shake_256(seed).digest(len(like.salt))
        if like.salt.isalnum():  # Kafka's tools write letters and digits
            salt = bytes(_LETTERS[each % len(_LETTERS)] for each in salt)
        return ScramCredential(salt, seed, seed, like.iterations)


def saslname_decoded(text: str) -> str:
    """`=2C` and `=3D` are a comma and an equals sign; any other `=` is invalid. Raises AuthenticationFailed."""

    def one(match: re.Match[str]) -> str:
        if match[0] == "=":
            raise _malformed()
        return "," if match[0] == "=2C" else "="

    return _ESCAPE.sub(one, text)


def _decoded(text: str) -> bytes:
    try:
        return base64.b64decode(text, validate=True)
    except binascii.Error:
        raise _malformed() from None


def _malformed() -> AuthenticationFailed:
    return AuthenticationFailed("Invalid SCRAM message.")
