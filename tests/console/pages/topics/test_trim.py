"""Records that are deleted while their topic stays."""

from __future__ import annotations

import pytest

from moldau.client.admin import offsets
from moldau.client.config import Connection
from moldau.console.forms import produce_form
from tests.support.brokers.in_process import InProcessBroker
from tests.support.console.asgi_client import Web
from tests.support.wire.topic_admin import make_topic


@pytest.mark.slow
def test_the_oldest_records_or_all_are_deleted(web: Web, broker: InProcessBroker) -> None:
    web.post("/topics", {"name": "trimmed", "partitions": "2", "replicas": ""})
    connection = Connection.build(f"127.0.0.1:{broker.port}", "")
    for number in range(6):
        produce_form.send(connection, "trimmed", None, b"x", [], number % 2)
    one = web.post("/topics/trimmed/trim", {"partition": "1", "before": "2"})
    assert "2 records of trimmed were deleted." in one.text
    assert "0 1 1 0 3 3 1 1 1 2 3 1" in one.text
    assert (
        "4 records of trimmed were deleted." in web.post("/topics/trimmed/trim", {"partition": "", "before": ""}).text
    )


def test_a_compacted_topic_keeps_its_records(web: Web) -> None:
    web.post("/topics", {"name": "compacted", "partitions": "1", "cleanup": "compact"})
    web.post("/topics/compacted/produce", {"key": "k", "value": "x"})
    refused = web.post("/topics/compacted/trim", {})
    assert (refused.status, "add delete to its cleanup.policy" in refused.text) == (400, True)


def test_an_invalid_trim_is_rejected(web: Web) -> None:
    web.post("/topics", {"name": "bare", "partitions": "1", "replicas": ""})
    assert "there are no records before" in web.post("/topics/bare/trim", {"before": "5"}).text
    assert web.post("/topics/bare/trim", {"partition": "7"}).status == 404
    assert web.post("/topics/bare/trim", {"before": "all"}).status == 400


@pytest.mark.slow
def test_an_event_topic_needs_its_name(web: Web, broker: InProcessBroker) -> None:
    address = f"127.0.0.1:{broker.port}"
    make_topic(address, "history", 1, {"moldau.append.condition": "key-version"})
    produce_form.send(Connection.build(address, ""), "history", b"k", b"x", [("moldau.version", b"1")])
    for fields in ({}, {"name": "other"}):
        assert "This is an event topic" in web.post("/topics/history/trim", fields).text
    for what in ("records", "topics"):
        assert "history was kept" in web.post("/chosen-topics/delete", {"topic": "history", "what": what}).text
    assert "1 record of history was deleted." in web.post("/topics/history/trim", {"name": "history"}).text


def test_no_partition_is_skipped_because_its_offsets_are_unknown(
    web: Web, broker: InProcessBroker, monkeypatch: pytest.MonkeyPatch
) -> None:
    address = f"127.0.0.1:{broker.port}"
    make_topic(address, "halved", 2, {})
    for partition in range(2):
        produce_form.send(Connection.build(address, ""), "halved", None, b"x", [], partition)
    list_offsets = offsets.list_offsets

    def without_one(*arguments, **options):
        return {key: at for key, at in list_offsets(*arguments, **options).items() if key != ("halved", 1)}

    monkeypatch.setattr(offsets, "list_offsets", without_one)
    rejected = web.post("/topics/halved/trim", {})
    assert (rejected.status, "does not respond: halved-1" in rejected.text) == (503, True)
    assert (
        "does not respond: halved-1" in web.post("/chosen-topics/delete", {"topic": "halved", "what": "records"}).text
    )
    assert "1 record of halved was deleted." in web.post("/topics/halved/trim", {"partition": "0"}).text
