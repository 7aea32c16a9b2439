"""Formats and columns of records, records that are gone or are dead letters, and links to schemas."""

from __future__ import annotations

import csv
import html
import io
import json
import re
import struct
from pathlib import Path
from urllib.parse import urlencode

import msgspec
import pytest

from moldau.client.config import Connection
from moldau.console.forms.produce_form import Headers, send
from moldau.console.records.subject_names import topic_of
from moldau.console.site import ConsoleOptions
from moldau.serialization.formats import FORMATS
from moldau.serialization.masks.rules import read
from moldau.serialization.registry_client import RegistryClient
from tests.console.pages.conftest import Full
from tests.support.console.asgi_client import Web
from tests.support.console.full_stack import ORDER
from tests.support.wire.topic_admin import make_topic

FIRST = "partition=0&offset=0"
PACKED = msgspec.msgpack.encode({"user": {"name": "=ann"}, "n": -5})


def fill(full: Full, topic: str, *records: tuple[bytes | None, bytes | None, Headers]) -> None:
    make_topic(full.around.bootstrap, topic, 1)
    for record in records:
        send(Connection.build(full.around.bootstrap, ""), topic, *record)


@pytest.mark.slow
def test_formats_and_columns_apply_to_lists_filters_exports_and_links(full: Full) -> None:
    fill(full, "packed", (struct.pack(">q", 42), PACKED, []), (b"x", b"\xc1", []))
    view = "key_format=long&value_format=msgpack"
    both = full.web.get(f"/topics/packed/stream?{view}&column=user.name")
    assert both.text.count("not decoded") == 2
    assert f"record?{FIRST}&{view}" in html.unescape(both.source)
    assert '["value[\\"user\\"][\\"name\\"]","user.name"]' in both.source
    search = f"{view}&column=user.name&column=n&" + urlencode({"filter": 'key == 42 and value["n"] < 0'})
    (row,) = csv.DictReader(io.StringIO(full.web.get(f"/topics/packed/export?format=csv&{search}").source))
    assert (row["key"], row['value["user"]["name"]'], row['value["n"]']) == ("42", "'=ann", "-5")
    assert json.loads(full.web.get(f"/topics/packed/export?{search}").source)["value"]["n"] == -5
    assert "value_base64" in json.loads(full.web.get(f"/topics/packed/export?format=raw&{search}").source)
    assert full.web.client.get(f"/c/here/topics/packed/download?{FIRST}&{view}").content == PACKED
    misfit = full.web.get(f"/topics/packed/record?partition=0&offset=1&{view}").text
    assert "The key is shown undecoded: not valid as long: expected 8 bytes, got 1 000000 78 x" in misfit
    assert (
        "not valid as avro: it has no schema id"
        in full.web.get(f"/topics/packed/record?{FIRST}&value_format=avro").text
    )
    form = full.web.get(f"/topics/packed/produce?{FIRST}&{view}").source
    assert re.findall(r'<option value="(\w+)" selected>', form) == ["long", "msgpack"]
    for wrong, said in (("value_format=xml", "the formats are json,"), ("column=a(", "is not a field")):
        assert said in full.web.get(f"/topics/packed?{wrong}").text
        assert full.web.get(f"/topics/packed/stream?{wrong}").status == 400


def test_records_are_produced_in_a_format(full: Full) -> None:
    fill(full, "typed")
    given = {"key_form": "int", "key": "-2", "value_form": "msgpack", "value": '{"user": {"name": "=ann"}, "n": -5}'}
    done = full.web.post("/topics/typed/produce", given)
    assert '"name": "=ann"' in done.text  # it is shown as it was written
    stored = [full.web.client.get(f"/c/here/topics/typed/download?{FIRST}&part={part}") for part in ("key", "value")]
    assert [each.content for each in stored] == [b"\xff\xff\xff\xfe", PACKED]
    assert "does not fit 32 bits" in full.web.post("/topics/typed/produce", {**given, "key": str(2**31)}).text
    assert full.web.post("/topics/typed/produce", {**given, "key_form": "avro"}).status == 400


@pytest.mark.slow
def test_no_format_column_filter_or_download_shows_a_masked_field(full: Full, tmp_path: Path) -> None:
    value = json.dumps({"email": "hush", "n": 1}).encode()
    fill(
        full, "private", (b"hush", value, [("token", b"hush")]), (None, msgspec.msgpack.encode({b"email": "hush"}), [])
    )
    rules = tmp_path / "mask.toml"
    rules.write_text('[[mask]]\ntopics = ["private"]\nvalue = ["email"]\nkey = true\nheaders = ["token"]\n')
    columns = "column=email&column=key&column=value&column=headers.token"
    with Web({"here": full.around.bootstrap}, ConsoleOptions(masking=read(str(rules)))) as web:

        def pages(name: str, *paths: str) -> list[str]:
            return [web.get(f"/topics/private/{path}&key_format={name}&value_format={name}").source for path in paths]

        everything = (f"export?format=csv&{columns}", f"download?{FIRST}", f"download?{FIRST}&part=key")
        automatic = pages("", *everything)
        assert all(pages(name, *everything) == automatic for name in FORMATS)
        shown = pages("text", f"stream?{columns}", f"record?{FIRST}", "export?format=raw", f"produce?{FIRST}")
        assert not [page for page in (*automatic, *shown) if "hush" in page]
        assert "Download masked text" in shown[1]
        assert '"matched":0' in pages("text", "stream?" + urlencode({"filter": '"hush" in value'}))[0]


def test_a_record_that_is_gone_or_aborted_says_so(full: Full) -> None:
    fill(full, "gaps", (None, b"deleted", []), (None, b"kept", []))
    full.web.post("/topics/gaps/trim", {"partition": "0", "before": "1"})
    producer = Connection.build(full.around.bootstrap, "").producer({"transactional.id": "gaps"})
    producer.init_transactions(30)
    for value in (b"undone", b"pending"):
        producer.begin_transaction()
        producer.produce("gaps", value)
        producer.flush(30)
        if value == b"undone":
            producer.abort_transaction(30)

    def page(offset: int, partition: int = 0) -> tuple[int, str]:
        found = full.web.get(f"/topics/gaps/record?partition={partition}&offset={offset}")
        return found.status, found.text

    for (status, text), expected, *phrases in (
        (page(0), 404, "was deleted, by retention or on request", "Go to offset 1"),
        (page(2), 200, "aborted transaction", "undone"),
        (page(3), 404, "compaction removed the record", "Go to offset 2 Go to offset 4"),
        (page(4), 200, "still open", "pending"),
        (page(9), 404, "its next record gets offset 5"),
        (page(0, partition=3), 404, "gaps has no partition 3"),
    ):
        assert status == expected
        assert [each for each in phrases if each not in text] == []
    producer.abort_transaction(30)


def test_a_dead_letter_links_to_its_original(full: Full) -> None:
    def headers(kind: str, **values: str) -> Headers:
        return [(f"__{kind}.errors.{name}", value.encode()) for name, value in values.items()]

    connect = headers("connect", topic="orders", partition="0", offset="7")
    streams = headers("streams", topic="lines", partition="0", offset="1", message="no such <field>")
    letters = (connect, [*connect, *streams], headers("streams", topic="lines", partition="0", offset="-1"))
    fill(full, "letters", *((None, b"x", each) for each in (*letters, headers("connect", topic=".."))))
    pages = [full.web.get(f"/topics/letters/record?partition=0&offset={offset}") for offset in range(4)]
    assert 'href="/c/here/topics/orders/record?partition=0&amp;offset=7"' in pages[0].source
    assert "Its original is lines, partition 0, offset 1 . no such <field>" in pages[1].text
    assert "It came from lines" in pages[2].text
    assert "dead letter" not in pages[3].text


@pytest.mark.parametrize(
    ("subject", "expected"),
    [
        ("orders-eu-value", ("orders-eu", "value")),
        (":.lab:orders-key", ("orders", "key")),
        ("orders-com.shop.Order", ("orders", "com.shop.Order")),
        ("orders-eu", None),
        ("com.shop.Order", None),
    ],
)
def test_subjects_name_their_topics(subject: str, expected: tuple[str, str] | None) -> None:
    assert topic_of(subject) == expected


@pytest.mark.slow
def test_schemas_topics_and_records_link_to_each_other(full: Full) -> None:
    fill(full, "sales")
    with RegistryClient(full.around.registry) as registry:
        registry.register("sales-key", '"string"')
        registry.register("Sale", ORDER.replace("Order", "Sale"))  # as with RecordNameStrategy
    with Web({"here": full.around.bootstrap}, full.web.site.options) as web:  # its list of subjects is not cached
        check_links(web)


def check_links(web: Web) -> None:
    form = html.unescape(web.get("/topics/sales/produce?value_schema=Sale").source)
    key, value = re.findall(r"<textarea[^>]*>(.*?)</textarea>", form, re.DOTALL)[:2]
    assert (key, json.loads(value)) == ('"text"', {"id": "id"})
    given = {"key_form": "schema", "key_schema": "sales-key", "value_form": "schema", "value_schema": "Sale"}
    done = web.post("/topics/sales/produce", {**given, "key": key, "value": value})
    assert 'subject=Sale&amp;version=1">Sale, version 1</a>' in done.source
    assert "its schema is avro" in web.get(f"/topics/sales/record?{FIRST}&value_format=protobuf").text
    tab = web.get("/topics/sales/schemas").text
    assert "Sale records of this type AVRO 1 version 1 sales-key keys AVRO 1 version 1" in tab
    for page in ("/schemas?q=sales", "/schemas/show?subject=sales-key"):
        assert 'href="/c/here/topics/sales"' in web.get(page).source
    assert "This topic has no schemas" in web.get("/topics/lines/schemas").text
    assert json.loads(web.get("/schemas/example?schema=nothing").source)["note"].startswith("There is no example")
