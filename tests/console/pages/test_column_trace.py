"""Tracing a column on the pipeline map, without a browser."""

from __future__ import annotations

import re

import pytest

from moldau.client.config import Connection
from moldau.client.pipeline.model import NodeKind, PipelineEdge, PipelineGraph, PipelineNode
from moldau.console.pipeline_map.column_trace import ColumnTrace
from moldau.console.site import ConsoleOptions
from moldau.serialization.masks.lineage.columns import ColumnPlace, PlaceKind, Protection
from tests.support.brokers.in_process import InProcessBroker
from tests.support.brokers.threaded_broker import SMALL_INTERNAL_TOPICS
from tests.support.column_copies import create, create_contacts, create_shop, rules_in
from tests.support.console.asgi_client import Web
from tests.support.tenants import PASSWORD, tenant_broker


@pytest.fixture(scope="module")
def shop(tmp_path_factory):
    directory = tmp_path_factory.mktemp("shop")
    with InProcessBroker(directory / "data", SMALL_INTERNAL_TOPICS) as broker:
        connection = Connection.build(f"127.0.0.1:{broker.port}", "")
        create_shop(connection)
        with Web({"here": connection}, ConsoleOptions(masking=rules_in(directory, follows=True))) as web:
            yield web


def test_the_map_keeps_the_nodes_with_the_column_and_lists_all_places(shop):
    page = shop.get("/map?topic=customers&column=email")
    assert re.findall(r'data-node="([^"]+)"', page.source) == ["topic:contacts", "sink:crm"]
    for text in ("Topic contacts masked", "Sink connector crm in clear", "letters Topic masked whole value"):
        assert text in page.text
    assert "does not restrain a Kafka client" in page.text
    assert "countries" not in page.text


def test_a_wrong_name_is_explained_above_the_whole_map(shop):
    page = shop.get("/map?topic=contacts&column=<b>adress")
    assert "no column <b>adress; did you mean address?" in page.text
    assert "<b>adress" not in page.source
    assert "Sink connector atlas" in page.text
    assert "is not a column" in shop.get("/map?topic=contacts").text


def test_a_program_between_two_places_is_kept_but_no_topic():
    names = {"a": NodeKind.TOPIC, "b": NodeKind.TOPIC, "c": NodeKind.TOPIC, "p": NodeKind.PROGRAM, "s": NodeKind.SINK}
    nodes = {name: PipelineNode(kind, name) for name, kind in {**names, "q": NodeKind.PROGRAM}.items()}
    edges = [PipelineEdge(nodes[start].id, nodes[end].id) for start, end in ("ap", "pb", "aq", "qc", "pc", "cs", "bs")]
    places = [ColumnPlace(name, PlaceKind(names[name]), (), Protection.MASKED) for name in "abs"]
    kept = ColumnTrace("a", "x", places).nodes_in(PipelineGraph(tuple(nodes.values()), tuple(edges)))
    assert kept == {"topic:a", "program:p", "topic:b", "sink:s"}


def test_a_trace_uses_the_users_login(tmp_path):
    with tenant_broker(tmp_path, plain=True) as site, Web({"here": site.root}) as web:
        create(site.connection("red/admin"), "customers")
        create_contacts(site.connection("red/admin"))
        for user, topic in (("red", "customers"), ("blue", "customers"), ("blue", "red.customers")):
            web.client.cookies.clear()
            web.post("/login", {"user": f"{user}/admin", "password": PASSWORD})
            text = web.get(f"/map?topic={topic}&column=email").text
            assert ("contacts" in text, "does not exist" in text) == (user == "red", user == "blue")
