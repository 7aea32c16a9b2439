"""The forms in which a schema is answered."""

from __future__ import annotations

from tests.support.registry.registry_api import Api


def test_newer_fields_are_returned_to_clients_that_accept_them(api: Api) -> None:
    status, found = api.ask(
        "POST", "/subjects/s/versions", {"schema": '"int"'}, Confluent_Accept_Unknown_Properties="true"
    )
    assert status == 200
    assert found["version"] == 1
    assert api.get(f"/schemas/guids/{found['guid']}")["schema"] == '"int"'
    assert api.get(f"/schemas/guids/{found['guid']}/ids") == [{"context": ".", "id": 1}]
    assert api.ask("GET", "/schemas/guids/nothing") == (404, 40403)


def test_references_can_be_asked_for_with_their_context(api: Api) -> None:
    api.register(":.lab:inner", '{"type":"record","name":"Inner","fields":[]}')
    text = '{"type":"array","items":"Inner"}'
    api.register(":.lab:outer", text, references=[{"name": "Inner", "subject": "inner", "version": 1}])
    path = "/subjects/:.lab:outer/versions/1"
    assert api.get(path)["references"][0]["subject"] == "inner"
    for name in ("referenceFormat", "reference_format"):
        assert api.get(f"{path}?{name}=qualified")["references"][0]["subject"] == ":.lab:inner"


def test_the_format_parameter_serializes_protobuf_and_ignores_unknown_values(api: Api) -> None:
    api.register("s", '"int"')
    assert api.get("/schemas/ids/1?format=unheard-of") == {"schema": '"int"'}
    api.register("p", 'syntax = "proto3"; message M {}', schemaType="PROTOBUF")
    assert api.get("/schemas/ids/2?format=serialized")["schema"].startswith("Cgdk")
