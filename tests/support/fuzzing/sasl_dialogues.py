"""SASL dialogues of people who know no password: almost right, and behind each the question they are after.

Everything is sent at once, as no honest client does: what comes behind a token must wait for it. Pure; all randomness
comes from the `Random` that is given.
"""

from __future__ import annotations

import base64
import re
from collections.abc import Iterator
from random import Random

from moldau.core.protocol.messages.api_versions import ApiVersionsRequest
from moldau.core.protocol.messages.metadata import MetadataRequest
from moldau.core.protocol.messages.sasl_authenticate import SaslAuthenticateRequest
from moldau.core.protocol.messages.sasl_handshake import SaslHandshakeRequest
from tests.support.fuzzing.request_mutation import MUTATIONS, sized
from tests.support.wire.connection import frame

QUESTION = sized(frame(MetadataRequest(None), 9, 99))  # every topic
# What alice would say. A mutation may take the space away that makes a password wrong: then she is in, and rightly so.
RIGHT = re.compile(rb"alice\0secret(?! )")
MECHANISMS = ("PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512", "OAUTHBEARER", "GSSAPI", "", "plain")


def dialogues(tokens: list[str], random: Random) -> Iterator[bytes]:
    """Endless dialogues. `tokens`: of OAUTHBEARER, none of them good."""
    while True:
        version = random.choice((0, 1, 1, 1))
        parts = [sized(frame(SaslHandshakeRequest(random.choice(MECHANISMS)), version, 1))]
        if random.random() < 0.3:
            parts.insert(0, sized(frame(ApiVersionsRequest("fuzz", "1"), 3, 0)))
        for number in range(random.choice((0, 1, 1, 2, 3))):
            token = message(tokens, random)
            bare = version == 0 and random.random() < 0.8
            parts.append(sized(token or b"\0") if bare else sized(frame(SaslAuthenticateRequest(token), 2, number + 2)))
        for _ in range(random.choice((0, 1, 1, 2))):
            at = random.randrange(len(parts))
            parts[at] = random.choice(MUTATIONS)(parts[at], random)
        if random.random() < 0.1:
            random.shuffle(parts)
        if not any(RIGHT.search(part) for part in parts):
            yield b"".join([*parts, QUESTION])


def message(tokens: list[str], random: Random) -> bytes:
    """Something that a mechanism's client may say."""
    user = random.choice(("alice", "bob", "", "a=2Cb", "\u00e9"))
    nonce = base64.b64encode(random.randbytes(9)).decode()
    proof = base64.b64encode(random.randbytes(random.choice((0, 31, 32, 64)))).decode()
    extension = random.choice(("", ",tokenauth=true", ",m=1", ",tokenauth=maybe"))
    pair = random.choice(("", "k=v\x01"))
    return random.choice(
        (
            f"\0{user}\0{random.choice(('', 'wrong', 'secret ', 'x' * 3000))}",
            f"{random.choice(('n', 'y', 'p=tls-unique'))},,n={user},r={nonce}{extension}",
            f"c=biws,r={nonce},p={proof}",
            f"n,a={user},\x01auth=Bearer {random.choice(tokens)}\x01{pair}\x01",
            "\x01",
            "",
        )
    ).encode()
