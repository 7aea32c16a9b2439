"""Fuzzed TLS: nobody gets in without a certificate, the broker lives, and others are served meanwhile."""

from __future__ import annotations

import random
import ssl
import time
from pathlib import Path

import pytest

from tests.conftest import Result
from tests.support.brokers.moldau_broker import MoldauBroker
from tests.support.brokers.ports import free_port
from tests.support.fuzzing.connection_flood import Barrage
from tests.support.fuzzing.sasl_dialogues import QUESTION
from tests.support.fuzzing.tls_mutation import shots, stumble
from tests.support.scale import amount
from tests.support.security.certificates import OURS, Site, authority, issued
from tests.support.wire.topic_admin import make_topic
from tests.support.workloads.background_client import BackgroundClient

pytestmark = pytest.mark.slow

MIB = 1 << 20
BUDGET = 32 * MIB
ALLOWANCE = 64 * MIB
TREASURE = "hidden-treasure"
CONFIGS = {
    "ssl.client.auth": "required",
    "moldau.tls.handshakes.max": "100",
    "moldau.receive.budget.bytes": str(BUDGET),
    "moldau.send.budget.bytes": str(BUDGET),
}


def client(certificate: str = "", newest: ssl.TLSVersion = ssl.TLSVersion.TLSv1_3) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(cadata=authority(OURS).certificate.decode())
    context.maximum_version = newest
    if certificate:
        context.load_cert_chain(certificate)
    return context


@pytest.mark.timeout(3600)
def test_nobody_gets_in_without_a_certificate(tmp_path: Path, result: Result) -> None:
    count = amount("tls", test=100, prove=100_000)
    seed = random.randrange(1 << 32)
    dice = random.Random(seed)
    site = Site(tmp_path / "site")
    strange = issued("stranger", by="another authority")
    (tmp_path / "stranger.pem").write_bytes(strange.key + strange.certificate)
    known = site.client("alice")
    versions = (ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3)
    outside = [client(each, newest) for each in ("", str(tmp_path / "stranger.pem")) for newest in versions]
    inside = [client(known, newest) for newest in versions]
    broker = MoldauBroker(tmp_path, {**site.keys(), **CONFIGS})
    address = (broker.host, free_port())
    broker.more_listeners.append(f"SSL://{address[0]}:{address[1]}")
    with broker:
        make_topic(broker.bootstrap, TREASURE)
        make_topic(broker.bootstrap, "neighbour")
        idle = broker.rss_bytes()
        neighbour = BackgroundClient(broker, "neighbour")
        begun = time.monotonic()
        stumbles = count // 5
        outcomes = Barrage(*address, shots(outside, dice), patience_s=1).run(count - stumbles)
        for _ in range(stumbles):
            context = dice.choice(outside + inside)
            told, wrong = stumble(address, context, QUESTION, dice)
            outcomes["told"] += TREASURE.encode() in told and (wrong or context in outside)
        seconds = time.monotonic() - begun
        neighbour.stop()
        peak = max(neighbour.peak_bytes, broker.peak_rss_bytes())
        result(dialogues=count, seconds=round(seconds), **outcomes, idle_mib=idle // MIB, peak_mib=peak // MIB)
        assert broker.running, f"seed {seed}: {broker.log_tail()}"
        assert outcomes["told"] == outcomes["refused"] == 0, f"seed {seed}"
        assert outcomes["answered"] > count // 10, "hardly a hello was understood"
        assert peak <= idle + 2 * BUDGET + ALLOWANCE, f"seed {seed}"
        assert neighbour.rounds > 0
        assert "Traceback" not in broker.log_path.read_text(), f"seed {seed}"
        # Who is known and stumbles nowhere is told: the check above would have seen a way around.
        honest = (stumble(address, inside[1], QUESTION, random.Random(each)) for each in range(50))
        assert any(TREASURE.encode() in told for told, wrong in honest if not wrong)
