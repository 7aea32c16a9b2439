"""Records on pages, in the stream and in exports; what users wrote stays text everywhere."""

from __future__ import annotations

import csv
import io
import json
from collections.abc import Iterator

import pytest

from moldau.client.config import Connection
from moldau.console.forms import produce_form
from moldau.console.pages.topics.messages import as_cell
from moldau.console.site import ConsoleOptions
from moldau.serialization.masks.rules import MaskingRules, read
from tests.support.brokers.in_process import InProcessBroker
from tests.support.console.asgi_client import Web

EVIL = "<img src=x onerror=alert(1)>"


@pytest.fixture(scope="module")
def filled(broker: InProcessBroker) -> str:
    address = f"127.0.0.1:{broker.port}"
    connection = Connection.build(address, "")
    with Web({"here": address}) as web:
        web.post("/topics", {"name": "filled", "partitions": "1", "replicas": ""})
    produce_form.send(connection, "filled", b"=1+1", json.dumps({"email": "ann@x", "n": 1}).encode(), [(EVIL, b"\xff")])
    produce_form.send(connection, "filled", EVIL.encode(), b"@SUM(A1)\x1b[31m", [])
    produce_form.send(connection, "filled", b"gone", None, [])
    return address


def test_the_stream_brings_rows_and_says_when_it_is_over(filled: str, web: Web) -> None:
    said = web.get("/topics/filled/stream").source
    assert said.index("gone") < said.index("&lt;img") < said.index("ann@x")
    assert "<img" not in said
    assert "event: end\ndata: " in said
    assert '"that is all"' in said
    found = web.get("/topics/filled/stream?filter=value%5B%22n%22%5D+%3D%3D+1").source
    assert "ann@x" in found
    assert "gone" not in found
    assert web.get("/topics/filled/stream?filter=value.").status == 400


def test_a_record_page_escapes_its_value_and_a_missing_one_is_not_found(filled: str, web: Web) -> None:
    assert 'data-stream="/c/here/topics/filled/stream?from=oldest"' in web.get("/topics/filled?from=oldest").source
    assert "The filter cannot be used" in web.get("/topics/filled?filter=value.").text
    record = web.get("/topics/filled/record?partition=0&offset=0")
    assert "<img" not in record.source
    assert '"email": "ann@x"' in record.text
    assert web.get("/topics/filled/record?partition=0&offset=99").status == 404


def test_exports_hold_texts_only(filled: str, web: Web) -> None:
    table = web.get("/topics/filled/export?format=csv&from=oldest")
    rows = list(csv.DictReader(io.StringIO(table.source)))
    assert [row["key"] for row in rows] == ["'=1+1", EVIL, "gone"]
    assert rows[1]["value"] == "'@SUM(A1)\u241b[31m"
    assert table.headers["content-disposition"] == 'attachment; filename="filled.csv"'
    lines = [json.loads(line) for line in web.get("/topics/filled/export?from=oldest").source.splitlines()]
    assert [line["offset"] for line in lines] == [0, 1, 2]
    assert lines[0]["headers"] == [{"key": EVIL, "value_base64": "/w=="}]
    assert lines[2]["value"] is None
    assert web.get("/topics/filled/export?from=live").status == 400


def test_cells_that_look_like_formulas_are_quoted() -> None:
    assert [as_cell(each) for each in ("=1", "+1", "-1", "@a", "\ta", "a=1", "")] == [
        "'=1", "'+1", "'-1", "'@a", "'\ta", "a=1", ""
    ]  # fmt: skip


@pytest.fixture
def masked(filled: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Web]:
    path = tmp_path_factory.mktemp("mask") / "mask.toml"
    path.write_text('[[mask]]\ntopics = ["filled"]\nvalue = ["email"]\n')
    masking: MaskingRules = read(str(path))
    with Web({"here": filled}, ConsoleOptions(masking=masking)) as started:
        yield started


@pytest.mark.slow
def test_masked_fields_are_on_no_page(masked: Web) -> None:
    everywhere = [
        masked.get(f"/topics/filled/{path}").source
        for path in (
            "stream",
            "stream?q=ann@x",
            "record?partition=0&offset=0",
            "export",
            "export?format=csv",
            "export?format=raw",
            "download?partition=0&offset=0",
        )
    ]
    assert not any("ann@x" in page or "SUM" in page for page in everywhere)
    assert '"matched":0' in everywhere[1]
    assert "A user with READ on the topic sees everything" in masked.get("/topics/filled").text


def test_masked_records_cannot_be_sent_again(masked: Web) -> None:
    assert masked.get("/topics/filled/produce?partition=0&offset=0").status == 403
    assert masked.post("/topics/filled/resend", {"partition": "0", "offset": "0"}).status == 403
    assert "Send again" not in masked.get("/topics/filled/record?partition=0&offset=0").text


@pytest.mark.slow
def test_csv_and_downloads_hold_the_whole_record(web: Web, broker: InProcessBroker) -> None:
    web.post("/topics", {"name": "exact", "partitions": "1"})
    connection = Connection.build(f"127.0.0.1:{broker.port}", "")
    text = "a\u00a0b\r\nc\u200b"
    produce_form.send(connection, "exact", b"=1", text.encode(), [("h", b"1"), ("h", b"\xff"), ("n", None)])
    produce_form.send(connection, "exact", None, b"x" * 200_000 + b"end", [])
    table = web.get("/topics/exact/export?format=csv&from=oldest&limit=1").source
    (row,) = csv.DictReader(io.StringIO(table, newline=""))
    assert (row["value"], row["value_base64"], row["key"], row["key_base64"]) == (text, "", "'=1", "PTE=")
    assert json.loads(row["headers"]) == {"h": ["1", {"base64": "/w=="}], "n": None}
    page = web.get("/topics/exact/record?partition=0&offset=1")
    assert "Truncated: only the first" in page.text
    assert "data-copy" not in page.source
    assert web.get("/topics/exact/download?partition=0&offset=1").source == "x" * 200_000 + "end"
    with Web({"here": connection.bootstrap}, ConsoleOptions(shown_characters_max=200_003)) as larger:
        page = larger.get("/topics/exact/record?partition=0&offset=1")
    assert "xend" in page.text
    assert "Truncated" not in page.text
