"""Transforms in running sources and sinks, and in `moldau connect preview`."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner
from confluent_kafka import OFFSET_BEGINNING, TopicPartition

from moldau.cli.services.connect_preview import preview
from moldau.client.admin.admin_client import Admin
from moldau.connect import SourceRecord
from moldau.connect.converters.plain import StringConverter
from moldau.connect.records import SameKeyRecords
from moldau.connect.runtime.config import validate_config
from moldau.connect.runtime.source.source_conversion import SourceConversion
from moldau.connect.runtime.tasks import WorkerTask
from moldau.connect.runtime.worker_settings import WorkerSettings
from moldau.core.base.backoff import Backoff
from moldau.serialization.errors import RegistryUnavailable
from tests.support.apps.connect_rig import ConnectRig
from tests.support.apps.transform_functions import Remembering
from tests.support.clients.producing import produce
from tests.support.wire.topic_admin import make_topic

MODULE = "tests.support.apps.transform_functions"
TOLERANT = {"errors.tolerance": "all"}
ROUTE = {"transforms.to.type": "RegexRouter", "transforms.to.regex": "(.*)", "transforms.to.replacement": "new-$1"}


def functions(*names: str, routed: bool = False) -> dict[str, str]:
    types = {f"transforms.{name}.type": f"python:{MODULE}:{name}" for name in names}
    return {"transforms": ",".join([*names, *["to"] * routed]), **types, **(ROUTE if routed else {})}


def conversion_of(rig: ConnectRig, more: dict[str, str]) -> SourceConversion:
    config = validate_config(rig.source() | more, WorkerSettings({}))
    return SourceConversion(config, WorkerTask("lines-0", print, Backoff(1, 1)))


@pytest.fixture
def sink(rig: ConnectRig) -> Iterator[dict[str, str]]:
    yield rig.sink() | {"connector.class": f"{MODULE}:Remembering"}
    Remembering.records.clear()


def write_texts(rig: ConnectRig, *texts: str) -> None:
    produce(rig.connection, "lines", [json.dumps(text) for text in texts])


def test_a_source_routes_and_stores_the_offset_after_dropped_records(rig: ConnectRig) -> None:
    make_topic(rig.connection.bootstrap, "new-lines", 1)
    rig.grow(5)
    source = rig.source("Lines", **{"batch.size": "1"}) | functions("by_remainder", routed=True) | TOLERANT
    task = rig.once(source)
    assert (rig.values("new-lines"), rig.values()) == ([b'"1"', b'"2"', b'"2b"'], [])
    assert [task.counts[f"transform_records_{each}"] for each in ("in", "out", "dropped", "rejected")] == [5, 2, 2, 1]
    assert task.skipped == 1
    assert rig.once(source).counts["transform_records_in"] == 0


def test_a_source_stops_at_a_record_that_a_transform_rejects(rig: ConnectRig) -> None:
    rig.grow(4)
    failure = str(rig.once(rig.source() | functions("by_remainder")).failure)
    assert "transform by_remainder failed" in failure
    assert "LookupError: no threes" in failure


def test_a_source_converts_all_or_none_of_what_a_record_became(rig: ConnectRig) -> None:
    conversion = conversion_of(rig, functions("words", "unwritable_bad_word"))
    records, failed = conversion.convert(SameKeyRecords("lines", "k", ["a b", "c bad d", "e"]))
    assert ([each.value for each in records], len(failed)) == ([b'"a"', b'"b"', b'"e"'], 1)


def test_a_source_keeps_same_keys_and_rejects_an_invalid_topic(rig: ConnectRig) -> None:
    records, _ = conversion_of(rig, functions("Numbered", routed=True)).convert(SameKeyRecords("t", "k", ["a"]))
    assert isinstance(records, SameKeyRecords)
    assert list(records) == [SourceRecord("new-t", b'"0:a"', b"k")]
    conversion = conversion_of(rig, functions(routed=True) | {"transforms.to.replacement": "a b"})
    records, (failed,) = conversion.convert(SameKeyRecords("t", "k", ["a"]))
    assert not records
    assert "topic name that is not valid" in failed.why


def test_transforms_see_a_batch_once_while_the_registry_is_away(
    rig: ConnectRig, monkeypatch: pytest.MonkeyPatch
) -> None:
    def unavailable(*_: object) -> None:
        raise RegistryUnavailable("no answer")

    conversion = conversion_of(rig, functions("Numbered"))
    batch = [SourceRecord("lines", "a", "k")]
    with monkeypatch.context() as patch:
        patch.setattr(StringConverter, "encode", unavailable)
        with pytest.raises(RegistryUnavailable):
            conversion.convert(batch)
    assert [conversion.convert(batch)[0][0].value for _ in "12"] == [b'"0:a"', b'"1:a"']


def test_a_sink_commits_where_it_read_and_keeps_the_original_as_a_dead_letter(
    rig: ConnectRig, sink: dict[str, str]
) -> None:
    write_texts(rig, *"01234")
    dead = {"errors.deadletterqueue.topic.name": "dead", "errors.deadletterqueue.context.headers.enable": "true"}
    config = sink | functions("by_remainder", routed=True) | TOLERANT | dead | {"admin.override.client.id": "mine"}
    task = rig.once(config)
    found = [(each.topic, each.origin, each.offset, each.value) for each in Remembering.records]
    assert found == [("new-lines", ("lines", 0), int(value[0]), value) for value in ("1", "2", "2b")]
    assert task.gauges == {"started": 1}
    consumer = rig.connection.consumer({"group.id": "connect-out", "enable.auto.commit": False})
    try:
        assert consumer.committed([TopicPartition("lines", 0)], 30)[0].offset == 5
        consumer.assign([TopicPartition("dead", 0, OFFSET_BEGINNING)])
        (letter,) = consumer.consume(1, 30)
    finally:
        consumer.close()
    headers: dict[str, Any] = dict(letter.headers() or ())
    assert (letter.value(), headers["__connect.errors.stage"]) == (b'"3"', b"TRANSFORMATION")
    assert headers["__connect.errors.class.name"].endswith(b":by_remainder")


@pytest.mark.slow
@pytest.mark.parametrize("steps", [("words",), ("words", "no_bad_word")], ids=["by the sink", "by a transform"])
def test_a_sink_writes_no_part_of_a_rejected_message(
    rig: ConnectRig, sink: dict[str, str], steps: tuple[str, ...]
) -> None:
    write_texts(rig, "a b", "c bad bad d", "e")
    assert "lines-0, offset 1" in str(rig.once(sink | functions(*steps)).failure)
    assert [each.value for each in Remembering.records] == ["a", "b"]
    assert rig.once(sink | functions(*steps) | TOLERANT).skipped == 1
    assert [each.value for each in Remembering.records] == ["a", "b", "e"]


def previewed(rig: ConnectRig, path: Path, config: dict[str, str], *options: str) -> str:
    """Also checks that nothing is written."""
    cluster = Admin(rig.connection)

    def stored() -> object:
        """The broker creates its offsets topic when any consumer looks for a coordinator."""
        return [each for each in cluster.topics() if not each.internal], cluster.groups(), rig.values()

    before = stored()
    path.write_text(json.dumps({"name": config["name"], "config": config}))
    result = CliRunner().invoke(preview, [str(path), "-b", rig.connection.bootstrap, *options], catch_exceptions=False)
    assert stored() == before
    assert not rig.output.exists()
    return result.stdout


def test_a_source_preview_shows_what_each_transform_does(rig: ConnectRig, tmp_path: Path) -> None:
    rig.grow(9)
    text = previewed(rig, tmp_path / "c.json", rig.source() | functions("by_remainder", routed=True), "-n", "4")
    dropped, routed, doubled, rejected = text.strip().split("\n\n")
    assert dropped.endswith("by_remainder): dropped")
    assert routed.endswith('by_remainder): unchanged\n  after to (RegexRouter)\n    topic        "new-lines"')
    assert ', 2 of 2\n    value        "2b"' in doubled
    assert rejected.endswith("LookupError: no threes")


def test_a_sink_preview_shows_steps_and_unreadable_records(rig: ConnectRig, tmp_path: Path) -> None:
    write_texts(rig, "a b")
    rig.produce(b"{")
    good, bad = json.loads(previewed(rig, tmp_path / "c.json", rig.sink() | functions("words"), "-o", "json"))
    assert (good["input"]["value"], good["input"]["offset"]) == ("a b", 0)
    assert [each["value"] for each in good["steps"][0]["records"]] == ["a", "b"]
    assert (bad["input"]["value"], bad["steps"]) == ("{", [])
    assert "its value cannot be read" in bad["error"]


def test_a_secret_in_a_record_is_hidden(
    rig: ConnectRig, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setenv("API_KEY", "s3cret")
    write_texts(rig, "a")
    config = rig.sink() | functions("quotes_headers") | TOLERANT | {"errors.log.enable": "true"}
    config |= {"transforms": "key,quotes_headers", "transforms.key.type": "InsertHeader"}
    config |= {"transforms.key.header": "key", "transforms.key.value.literal": "${env:API_KEY}"}
    text = previewed(rig, tmp_path / "c.json", config)
    assert (text.count("[hidden]"), "s3cret" in text) == (2, False)
    rig.grow(1)
    for each in (config, rig.source() | {name: config[name] for name in config.keys() - rig.sink().keys()}):
        caplog.clear()
        rig.once(each)
        assert ("[hidden]" in caplog.text, "s3cret" in caplog.text) == (True, False)


def test_a_source_does_not_route_into_the_offsets_topic(rig: ConnectRig) -> None:
    rig.grow(1)
    source = rig.source() | functions(routed=True) | {"transforms.to.replacement": "own-offsets"}
    assert "keeps its own state in this topic" in str(rig.once(source, offset_storage_topic="own-offsets").failure)
