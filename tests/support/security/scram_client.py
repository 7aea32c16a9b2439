"""The client's side of SCRAM, as an honest one plays it."""

from __future__ import annotations

import base64
import hashlib
import hmac

from moldau.security.sasl.scram import ScramMechanism, salted_password


def final_message(
    mechanism: ScramMechanism, password: str, first_bare: str, server_first: str, *, nonce: str = ""
) -> str:
    """What proves the password. `nonce`: said before the one that the server made."""
    parts = dict(part.split("=", 1) for part in server_first.split(","))
    salted = salted_password(mechanism, password, base64.b64decode(parts["s"]), int(parts["i"]))
    bare = f"c=biws,r={nonce}{parts['r']}"
    client_key = hmac.digest(salted, b"Client Key", mechanism.digest)
    stored = hashlib.new(mechanism.digest, client_key).digest()
    signature = hmac.digest(stored, f"{first_bare},{server_first},{bare}".encode(), mechanism.digest)
    proof = bytes(one ^ other for one, other in zip(client_key, signature, strict=True))
    return f"{bare},p={base64.b64encode(proof).decode()}"
