"""Stored manifests stay readable, and an unchanged program keeps its fingerprints in later versions."""

from __future__ import annotations

from datetime import timedelta
from pathlib import Path

import msgspec

from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.streams import App, col, count, count_distinct, session, sum, tumbling
from moldau.streams.editing.editor import ProgramEditor
from moldau.streams.editing.manifest import Manifest, decode_manifest
from moldau.streams.engine.frontiers import Frontier
from moldau.streams.runtime.edits.manifest_topic import ManifestTopic
from moldau.streams.runtime.offset_metadata import OffsetMetadataCodec, stored_forced_epoch, task_progress
from tests.streams.editing.test_edits import Account
from tests.streams.editing.test_renames import as_released

HOUR = timedelta(hours=1)


def sample() -> Manifest:
    app = App("sample")
    accounts = app.table("accounts", value=Account)
    moves = app.stream("moves", value=Account)
    captured = app.table("captured", value=Account, changes="debezium")
    large, _ = accounts.map(lambda account: account, value=Account).branch(col("cents") > 100)
    large.join(captured, on="bank", prefix="b_").group_by("bank").aggregate("totals", cents=sum("cents")).to("totals")
    large.select("bank").with_key("bank").to(col("bank"))
    moves.join(accounts, prefix="a_").join(large, prefix="l_").to("joined")
    moves.join(moves, within=HOUR, prefix="r_").select("cents").to("pairs")
    by_bank = moves.merge(moves).deduplicate(within=HOUR).group_by("bank")
    hourly = by_bank.window(tumbling(HOUR)).aggregate("hourly", n=count())
    hourly.group_by("bank").process("alerts", lambda row, ctx: ctx.emit(row.n), state=int, value=int).to("alerts")
    by_bank.window(session(HOUR)).aggregate("visits", n=count_distinct("cents")).to("visits")
    return as_released(ProgramEditor(app.plan()).manifest)


def test_an_unchanged_program_keeps_its_fingerprints() -> None:
    """If this fails, every user's program would stop. Give a new field a default, or raise FINGERPRINT_VERSION."""
    fingerprints = msgspec.structs.replace(sample(), sent=[])  # topics that a start adds without a stop
    assert fingerprints == msgspec.json.decode(Path(__file__).with_name("manifest_1.json").read_bytes(), type=Manifest)


def test_the_written_time_and_earlier_idleness_are_stored_beside_their_frontier() -> None:
    app = App("test")
    sample = ";,>0=90i,>1f=60,<1f=121,>2a=70,~2a="
    app.stream("in").to("out")
    frontiers = {"0": Frontier(90, idle=True), "1f": Frontier(60, written=121), "2a": Frontier(70, was_idle=True)}
    assert task_progress(7, sample).frontiers == frontiers
    assert OffsetMetadataCodec(app.plan(), {}).metadata("in", "", 0, frontiers) == sample


def test_a_stored_forced_epoch_is_read() -> None:
    assert stored_forced_epoch("80;ab=cd,!=63000000,>0=90i") == 63_000_000
    assert msgspec.json.decode(b'{"forced_epoch": 63000000}', type=Manifest).forced_epoch == 63_000_000


def test_the_stored_kind_of_an_outputs_keys_is_read() -> None:
    outputs = decode_manifest(b'{"outputs": {"old": {}, "new": {"has_window_keys": true}}}').outputs
    assert {topic: output.has_window_keys for topic, output in outputs.items()} == {"old": False, "new": True}


def test_stored_frontiers_are_read() -> None:
    frontiers = {"0": Frontier(90, idle=True, ended=False), "1f": Frontier(-5, idle=False, ended=True)}
    assert task_progress(7, "80+10;ab=cd,@=3,>0=90i,>1f=-5e") == (7, "80+10", frontiers, 3, False)


def test_stored_producers_and_the_idle_digest_are_read(moldau_broker) -> None:
    connection = Connection(moldau_broker.bootstrap_servers, {"bootstrap.servers": moldau_broker.bootstrap_servers})
    manifests = ManifestTopic("stored-samples", connection, Admin(connection))
    producer = connection.producer({})
    for key, value in [(b"producer:4", b""), (b"producer:5", b"0 6300"), (b"idle", b"00ff")]:  # 0.4 wrote the first
        producer.produce(manifests.name, value, key)
    assert producer.flush(30) == 0
    manifests.read()
    assert (manifests.producers, manifests.idle_digest) == ({4: set(), 5: {0, 6300}}, b"00ff")


def test_the_stored_facts_about_windows_are_read() -> None:
    sample = b"""{"outputs": {"out": {"windows": "1f", "is_mixed": true}},
        "renumberings": {"out": {"first": 3, "until": 59999}}}"""
    manifest = msgspec.json.decode(sample, type=Manifest)
    assert (manifest.outputs["out"].windows, manifest.outputs["out"].is_mixed) == ("1f", True)
    numbers = [manifest.renumberings["out"].applied(None, time) for time in (59_999, 60_000)]
    assert numbers == [[("moldau.revision", b"3")], None]
