"""Fuzzed logins: nobody gets in, the broker lives, and who is in is served meanwhile."""

from __future__ import annotations

import random
import time
from pathlib import Path

import pytest

from moldau.core.config.oauth_config import JWKS_URL_KEY
from moldau.core.protocol.messages.sasl_authenticate import SaslAuthenticateRequest
from moldau.core.protocol.messages.sasl_handshake import SaslHandshakeRequest
from tests.conftest import Result
from tests.support.brokers.moldau_broker import MoldauBroker
from tests.support.fuzzing.connection_flood import Barrage
from tests.support.fuzzing.request_mutation import sized
from tests.support.fuzzing.sasl_dialogues import QUESTION, dialogues
from tests.support.scale import amount
from tests.support.security.sasl_listener import add_sasl
from tests.support.security.token_issuer import AUDIENCE, ISSUER, REFUSED, key_set
from tests.support.wire.connection import frame
from tests.support.wire.topic_admin import make_topic
from tests.support.workloads.background_client import BackgroundClient

pytestmark = pytest.mark.slow

MIB = 1 << 20
ALLOWANCE = 64 * MIB
TREASURE = "hidden-treasure"
CONFIGS = {
    "sasl.enabled.mechanisms": "PLAIN,SCRAM-SHA-256,SCRAM-SHA-512,OAUTHBEARER",
    "sasl.oauthbearer.expected.audience": AUDIENCE,
    "sasl.oauthbearer.expected.issuer": ISSUER,
    "connection.failed.authentication.delay.ms": "0",
    "moldau.receive.budget.bytes": str(32 * MIB),
    "moldau.send.budget.bytes": str(32 * MIB),
}


@pytest.mark.timeout(3600)
def test_nobody_gets_in_without_a_proof(tmp_path: Path, result: Result) -> None:
    count = amount("logins", test=250, prove=100_000)
    seed = random.randrange(1 << 32)
    (tmp_path / "keys.json").write_bytes(key_set())
    broker = MoldauBroker(tmp_path)
    place = add_sasl(broker)
    broker.configs.update({**CONFIGS, JWKS_URL_KEY: (tmp_path / "keys.json").as_uri()})
    bad = [make(int(time.time())) for make in REFUSED.values()]
    with broker:
        make_topic(broker.bootstrap, TREASURE)
        make_topic(broker.bootstrap, "neighbour")
        idle = broker.rss_bytes()
        neighbour = BackgroundClient(broker, "neighbour")
        shots = dialogues(bad, random.Random(seed))
        begun = time.monotonic()
        outcomes = Barrage(place.host, place.port, shots, patience_s=1, treasure=TREASURE.encode()).run(count)
        seconds = time.monotonic() - begun
        neighbour.stop()
        peak = max(neighbour.peak_bytes, broker.peak_rss_bytes())
        result(dialogues=count, seconds=round(seconds), **outcomes, idle_mib=idle // MIB, peak_mib=peak // MIB)
        assert broker.running, f"seed {seed}: {broker.log_tail()}"
        assert outcomes["told"] == outcomes["refused"] == 0, f"seed {seed}"
        assert outcomes["answered"] > count // 4, "hardly a message was understood"
        assert peak <= idle + 2 * 32 * MIB + ALLOWANCE, f"seed {seed}"
        assert neighbour.rounds > 0
        assert "Traceback" not in broker.log_path.read_text(), f"seed {seed}"
        # Who knows a password is told: the check above would have seen a way around.
        honest = [SaslHandshakeRequest("PLAIN"), SaslAuthenticateRequest(b"\0alice\0secret")]
        shot = b"".join(sized(frame(each, 1, number)) for number, each in enumerate(honest)) + QUESTION
        told = Barrage(place.host, place.port, iter([shot]), patience_s=60, treasure=TREASURE.encode()).run(1)
        assert told["told"] == 1
