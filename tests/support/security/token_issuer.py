"""An issuer of tokens for tests: keys, the set that publishes them, and tokens good and bad, signed by hand.

`REFUSED` is the list of what must never get in; every entry is tried on the checks themselves and at a listener.
"""

from __future__ import annotations

import base64
import hashlib
import hmac
import json
from collections.abc import Callable, Mapping
from functools import cache
from typing import Any

from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, padding, rsa
from cryptography.hazmat.primitives.asymmetric.utils import decode_dss_signature

ISSUER = "https://login.example.org"
AUDIENCE = "kafka"
HOUR_S = 3600


def encoded(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()


def _number(value: int) -> str:
    return encoded(value.to_bytes((value.bit_length() + 7) // 8, "big"))


@cache
def rsa_key(name: str = "rsa", bits: int = 2048) -> rsa.RSAPrivateKey:
    """A key that stays the same for a name: making one takes a while."""
    return rsa.generate_private_key(65537, bits)


@cache
def ec_key() -> ec.EllipticCurvePrivateKey:
    return ec.generate_private_key(ec.SECP256R1())


def rsa_entry(kid: str, key: rsa.RSAPrivateKey, **more: Any) -> dict[str, Any]:
    numbers = key.public_key().public_numbers()
    return {"kty": "RSA", "kid": kid, "n": _number(numbers.n), "e": _number(numbers.e), **more}


def ec_entry(kid: str, **more: Any) -> dict[str, Any]:
    numbers = ec_key().public_key().public_numbers()
    x, y = (encoded(value.to_bytes(32, "big")) for value in (numbers.x, numbers.y))
    return {"kty": "EC", "crv": "P-256", "kid": kid, "x": x, "y": y, **more}


def key_set(*more: Mapping[str, Any]) -> bytes:
    """What the issuer publishes: `rsa` and `ec` to sign with, `enc` to encrypt with."""
    entries = [
        rsa_entry("rsa", rsa_key(), use="sig", alg="RS256"),
        ec_entry("ec", use="sig"),
        rsa_entry("enc", rsa_key("enc"), use="enc"),
        *more,
    ]
    return json.dumps({"keys": entries}).encode()


def rs256(data: bytes, key: rsa.RSAPrivateKey | None = None) -> bytes:
    return (key or rsa_key()).sign(data, padding.PKCS1v15(), hashes.SHA256())


def es256(data: bytes) -> bytes:
    r, s = decode_dss_signature(ec_key().sign(data, ec.ECDSA(hashes.SHA256())))
    return r.to_bytes(32, "big") + s.to_bytes(32, "big")


def claims(now_s: int, **changed: Any) -> dict[str, Any]:
    """Good claims; None takes one out."""
    good = {"sub": "alice", "iss": ISSUER, "aud": AUDIENCE, "iat": now_s, "exp": now_s + HOUR_S, **changed}
    return {name: value for name, value in good.items() if value is not None}


def token(
    body: Mapping[str, Any] | str,
    header: Mapping[str, Any] | None = None,
    sign: Callable[[bytes], bytes] = rs256,
) -> str:
    """A token with this header and these claims, or their text."""
    head = {"alg": "RS256", "typ": "JWT", "kid": "rsa", **(header or {})}
    parts = [json.dumps({name: value for name, value in head.items() if value is not None})]
    parts.append(body if isinstance(body, str) else json.dumps(body))
    said = ".".join(encoded(part.encode()) for part in parts)
    return f"{said}.{encoded(sign(said.encode()))}"


def _public_pem() -> bytes:
    return (
        rsa_key().public_key().public_bytes(serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo)
    )


def _tampered(now_s: int) -> str:
    head, _, signature = token(claims(now_s)).split(".")
    return f"{head}.{encoded(json.dumps(claims(now_s, sub='admin')).encode())}.{signature}"


# By what is wrong, made for the second it is asked for. The first ones python-jose alone would take.
REFUSED: dict[str, Callable[[int], str]] = {
    "a header that must be understood": lambda now: token(claims(now), {"crit": ["moon"], "moon": "full"}),
    "no audience, where one is expected": lambda now: token(claims(now, aud=None)),
    "no end": lambda now: token(claims(now, exp=None)),
    "an unknown key id": lambda now: token(claims(now), {"kid": "other"}),
    "no key id": lambda now: token(claims(now), {"kid": None}),
    "a key for encryption": lambda now: token(claims(now), {"kid": "enc"}, lambda data: rs256(data, rsa_key("enc"))),
    "a shared secret, which is the public key": lambda now: token(
        claims(now), {"alg": "HS256"}, lambda data: hmac.digest(_public_pem(), data, hashlib.sha256)
    ),
    "no signature": lambda now: token(claims(now), {"alg": "none", "kid": None}, lambda _: b""),
    "no signature under a key's id": lambda now: token(claims(now), {"alg": "none"}, lambda _: b""),
    "an algorithm that nobody allows": lambda now: token(
        claims(now), {"alg": "EdDSA"}, ed25519.Ed25519PrivateKey.generate().sign
    ),
    "an encrypted token": lambda now: f"{token(claims(now))}.AAAA.AAAA",
    "another key": lambda now: token(claims(now), None, lambda data: rs256(data, rsa_key("enc"))),
    "a key of another kind": lambda now: token(claims(now), {"kid": "ec"}),
    "an algorithm that the key is not for": lambda now: token(
        claims(now), {"alg": "RS512"}, lambda data: rsa_key().sign(data, padding.PKCS1v15(), hashes.SHA512())
    ),
    "changed claims": _tampered,
    "over": lambda now: token(claims(now - 2 * HOUR_S)),
    "not yet": lambda now: token(claims(now, nbf=now + HOUR_S)),
    "an end that is no time": lambda now: token(claims(now, exp="never")),
    "no time of issue": lambda now: token(claims(now, iat=None)),
    "another audience": lambda now: token(claims(now, aud=["web", "mail"])),
    "another issuer": lambda now: token(claims(now, iss="https://login.example.com")),
    "no issuer": lambda now: token(claims(now, iss=None)),
    "nobody": lambda now: token(claims(now, sub=None)),
    "an empty name": lambda now: token(claims(now, sub=" ")),
    "a name with a line break": lambda now: token(claims(now, sub="alice\nroot")),
    "a name that is none": lambda now: token(claims(now, sub={"name": "alice"})),
    "a claim that stands twice": lambda now: token(json.dumps(claims(now))[:-1] + ', "sub": "admin"}'),
    "another type": lambda now: token(claims(now), {"typ": "dpop+jwt"}),
    "a payload that is not in the token": lambda now: token(claims(now), {"b64": False}),
    "another way to write the signature": lambda now: token(claims(now))[:-1] + "_",
}
