"""Records written from the browser: new, edited, and sent again byte for byte."""

from __future__ import annotations

import html

import pytest

from moldau.client.config import Connection
from moldau.console.forms import produce_form
from moldau.core.protocol.partitioner import partition_of
from tests.console.pages.conftest import Full
from tests.support.brokers.in_process import InProcessBroker
from tests.support.console.asgi_client import Web


@pytest.mark.slow
def test_a_record_is_written_edited_and_sent_again(web: Web, broker: InProcessBroker) -> None:
    for name in ("written", "copies"):
        web.post("/topics", {"name": name, "partitions": "1", "replicas": ""})
    fields = {
        "key_form": "none",
        "key": "",
        "value_form": "text",
        "value": "a\r\nb",
        "headers": "h: 1",
        "partition": "0",
    }
    done = web.post("/topics/written/produce", fields)
    assert "written to written, partition 0, offset 0" in done.text
    form = web.get("/topics/written/produce?partition=0&offset=0").source
    assert ">a\nb</textarea>" in form
    assert ">h: 1</textarea>" in form
    produce_form.send(Connection.build(f"127.0.0.1:{broker.port}", ""), "written", b"\xff", b"\x00\r", [("x", b"\xfe")])
    copied = web.post("/topics/written/resend", {"partition": "0", "offset": "1", "to": "copies"})
    assert "copies, partition 0, offset 0" in copied.text
    lines = [web.get(f"/topics/{name}/export").source.splitlines()[0] for name in ("written", "copies")]
    assert lines[0].partition('"key')[2] == lines[1].partition('"key')[2]


def test_a_record_with_a_schema_is_edited_as_json(full: Full) -> None:
    assert '<option value="schema" selected>' in full.web.get("/topics/orders/produce").source
    given = {"key_form": "none", "value_form": "schema", "value_schema": "orders-value", "partition": "0"}
    done = full.web.post("/topics/orders/produce", {**given, "value": '{"id": "a-1", "n": 3}'})
    assert "The record was written to orders" in done.text
    assert "avro" in done.text
    place = done.url.partition("?")[2]
    form = html.unescape(full.web.get(f"/topics/orders/produce?{place}").source)
    assert '"id": "a-1"' in form
    assert 'name="value_schema" value="2"' in form
    refused = full.web.post("/topics/orders/produce", {**given, "value": '{"id": 5}', "headers": "typed: before"})
    assert refused.status == 400
    assert "The record was not written" in refused.text
    assert "typed: before" in refused.source  # nothing is typed twice


def test_a_record_written_with_a_schema_loses_the_schema_id_header_of_its_original(full: Full) -> None:
    given = {"key_form": "none", "value_form": "schema", "value_schema": "orders-value", "partition": "0"}
    headers = "__value_schema_id: base64:AAAAAGM=\ntrace: kept"
    done = full.web.post("/topics/orders/produce", {**given, "value": '{"id": "a-2", "n": 3}', "headers": headers})
    assert "kept" in done.text
    assert "__value_schema_id" not in done.text


def test_invalid_values_and_targets_are_rejected(web: Web) -> None:
    web.post("/topics", {"name": "refusing", "partitions": "1", "replicas": ""})
    assert web.post("/topics/refusing/produce", {"value_form": "base64", "value": "?"}).status == 400
    assert web.post("/topics/refusing/resend", {"partition": "0", "offset": "0"}).status == 404
    elsewhere = web.post("/topics/refusing/produce", {"value": "x", "partition": "7"})
    assert (elsewhere.status, "no partition 7, only 0 to 0" in elsewhere.text) == (400, True)
    web.post("/topics/refusing/produce", {"value": "x"})
    nowhere = web.post("/topics/refusing/resend", {"partition": "0", "offset": "0", "to": "not-there"})
    assert (nowhere.status, "not-there" in nowhere.text) == (404, True)


@pytest.mark.slow
def test_keys_are_partitioned_as_by_javas_producer(web: Web) -> None:
    web.post("/topics", {"name": "keyed", "partitions": "5"})
    for key in ("a", "bb", "ccc"):
        partition = partition_of(key.encode(), 5)
        assert f"partition {partition}," in web.post("/topics/keyed/produce", {"key": key, "value": "x"}).text
        assert (
            f"partition {partition},"
            in web.post("/topics/keyed/resend", {"partition": str(partition), "offset": "0"}).text
        )
