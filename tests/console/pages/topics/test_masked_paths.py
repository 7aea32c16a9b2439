"""A topic's pages hide a field wherever the SQL page hides it."""

from __future__ import annotations

import json
from contextlib import closing
from types import SimpleNamespace

import pytest

from moldau.client.config import Connection
from moldau.console.monitoring.program_tables import _TableMasks
from moldau.console.site import ConsoleOptions
from moldau.core.protocol.event_records import RECEIPT_PREFIX
from moldau.serialization.masks import rules as masking
from moldau.serialization.masks.origin_logins import OriginLogin
from moldau.serialization.masks.resolver import MaskResolver
from moldau.serialization.registry_client import RegistryClient, RegistryUnreachable
from moldau.serialization.schemas import parse
from moldau.serialization.wire_format import prefix
from moldau.testing import ThreadedBroker
from tests.support.console.asgi_client import Web
from tests.support.console.sql_queries import run_query
from tests.support.registry.memory_registry import MemoryTopic
from tests.support.registry.registry_api import Api
from tests.support.stored_topics import Sent, Topics

pytestmark = pytest.mark.slow

FIELDS = ["email", "address.email", "**.type"]
ROW = {"email": "s3cret", "note": "harmless"}
RENAMED = {"mail": "s3cret", "note": "harmless"}


def avro(field: str, *aliases: str, name: str = "Row") -> dict:
    fields = [{"name": field, "type": "string", "aliases": aliases}, {"name": "note", "type": "string"}]
    return {"type": "record", "name": name, "fields": fields}


def proto(field: str, before: str = "") -> str:
    return f'syntax = "proto3"; package shop; {before} message Row {{ string {field} = 1; string note = 2; }}'


ADDRESS = {"name": "address", "type": [avro("email", name="Home"), avro("email", name="Work")]}
CASES = {  # the versions of a schema, and a value of the last one
    "envelope": ([], {"schema": {"type": "struct"}, "payload": ROW}),
    "change": ([], {"schema": None, "payload": {"before": ROW, "after": ROW, "op": "u", "source": {}}}),
    "aliases": ([avro("email"), avro("e", "email"), avro("mail", "e")], RENAMED),
    "union": ([{"type": "record", "name": "Row", "fields": [ADDRESS]}], {"address": {"Work": ROW}}),
    "number": ([proto("email"), proto("mail")], RENAMED),
    "message": ([proto("email", "message First {}")], {"shop.Row": ROW}),
}


@pytest.fixture(scope="module")
def topics():
    with ThreadedBroker() as broker:
        yield Topics(broker.bootstrap_servers)


@pytest.fixture(scope="module")
def registry():
    with closing(Api(MemoryTopic())) as api:
        yield api


@pytest.fixture(scope="module")
def web(topics, registry, tmp_path_factory):
    rules = tmp_path_factory.mktemp("rules") / "masking.toml"
    rules.write_text(f"[[mask]]\ntopics = ['*']\nvalue = {FIELDS}\nkey = {FIELDS}")
    options = ConsoleOptions(registry=f"http://{registry.listener.address}", masking=masking.read(str(rules)))
    with Web({"here": topics.bootstrap}, options) as web:
        yield web


def topic_with(topics: Topics, registry: Api, versions: list, value: dict) -> str:
    topic = topics.new()
    data = json.dumps(value).encode()
    for schema in versions:
        kind, text = ("PROTOBUF", schema) if isinstance(schema, str) else ("AVRO", json.dumps(schema))
        data = prefix(registry.register(f"{topic}-value", text, schemaType=kind))
    if versions:
        data += parse(kind, text).encode(value)
    topics.append(topic, [Sent(data, data)])
    return topic


@pytest.mark.parametrize("case", CASES)
def test_no_page_shows_a_wrapped_or_renamed_field(topics, registry, web, case: str) -> None:
    topic = topic_with(topics, registry, *CASES[case])
    paths = ("export?q=harmless", "stream?from=oldest", "record?", "download?part=key", "download?part=value")
    pages = [web.get(f"/topics/{topic}/{path}&partition=0&offset=0").source for path in paths]
    for page in (*pages, str(run_query(web, f"FROM {topic}"))):
        assert "harmless" in page
        assert "s3cret" not in page
    assert "harmless" not in web.get(f"/topics/{topic}/export?q=s3cret").source


def test_a_rename_applies_to_a_schema_that_the_login_has_cached(topics, registry, web) -> None:
    topic = topic_with(topics, registry, [avro("mail", name="Cached")], RENAMED)
    assert "s3cret" in web.get(f"/topics/{topic}/export").source
    registry.register(f"{topic}-value", json.dumps(avro("email", "mail", name="Cached")))
    assert "s3cret" not in web.get(f"/topics/{topic}/export").source


def test_a_record_is_hidden_if_its_other_versions_cannot_be_looked_up(topics, registry, web, monkeypatch) -> None:
    def fail(*_, **__):
        raise RegistryUnreachable("gone")

    topic = topic_with(topics, registry, *CASES["number"])
    monkeypatch.setattr(RegistryClient, "versions", fail)
    assert web.get(f"/topics/{topic}/export").source.count(masking.UNDECODED) == 2


def test_the_copies_that_an_event_store_makes_are_hidden(topics, web) -> None:
    event = Sent(ROW | {"moldau.personal": [{"subject": "s3cret"}]}, "s3cret", headers={"moldau.metadata": "s3cret@1"})
    topic = topics.new([event, Sent({"stream": "s3cret"}, f"{RECEIPT_PREFIX}1")])
    page = web.get(f"/topics/{topic}/export").source
    assert "harmless" in page
    assert "s3cret" not in page


def test_a_rule_follows_a_column_that_was_renamed_in_its_database(topics, web) -> None:
    renames = {"moldau.renames": '[["email", "e", "1"], ["old", null, "2"], ["e", "mail", "3"]]'}
    topic = topics.new([Sent({"after": RENAMED, "op": "c", "source": {}}, headers=renames)])
    for page in (web.get(f"/topics/{topic}/export?q=harmless").source, str(run_query(web, f"FROM {topic}"))):
        assert "harmless" in page
        assert "s3cret" not in page


@pytest.mark.parametrize("name", ["email", "mail"])
def test_the_mask_for_a_programs_input_has_both_names_of_a_renamed_column(topics, tmp_path, name: str) -> None:
    topic = topics.new([Sent(ROW), Sent(RENAMED, partition=1, headers={"moldau.renames": '[["email","mail",1]]'})], 3)
    (tmp_path / "rules").write_text(f"[[mask]]\ntopics = ['*']\nvalue = ['{name}']")
    options = ConsoleOptions(masking=masking.read(str(tmp_path / "rules")))
    login = SimpleNamespace(connection=Connection(topics.bootstrap, {}))
    resolver = MaskResolver(options.masking, OriginLogin(login.connection))
    topic_mask = _TableMasks(SimpleNamespace(options=options, login=login, registry=None, masks=resolver))._topic_mask
    assert sorted(topic_mask(topic).value[0].fields) == [("email",), ("mail",)]
    assert topic_mask("missing") == options.masking.of("missing")
