"""Subjects and versions, as clients ask for them."""

from __future__ import annotations

from tests.support.registry.registry_api import Api

V1 = "application/vnd.schemaregistry.v1+json"


def test_a_serializer_registers_looks_up_and_fetches_its_schema(api: Api) -> None:
    assert api.ask("POST", "/subjects/orders-value/versions?normalize=False", {"schema": '"int"'}) == (200, {"id": 1})
    assert api.answer.headers["Content-Type"] == V1
    assert api.ask("POST", "/subjects/orders-value?normalize=False&deleted=False", {"schema": '"int"'}) == (
        200,
        {"subject": "orders-value", "version": 1, "id": 1, "schema": '"int"'},
    )
    assert api.get("/schemas/ids/1?subject=orders-value") == {"schema": '"int"'}
    assert api.get("/schemas/ids/1?fetchMaxId=true") == {"schema": '"int"', "maxId": 1}
    assert api.get("/subjects/orders-value/versions/latest")["version"] == 1


def test_a_soft_delete_hides_a_version_and_a_hard_delete_removes_it(api: Api) -> None:
    api.register("s", '"int"')
    api.register("s", '"long"')
    assert api.ask("DELETE", "/subjects/s/versions/latest") == (200, 2)
    assert api.ask("GET", "/subjects/s/versions/2") == (404, 40402)
    assert api.get("/subjects/s/versions/2?deleted=true")["schema"] == '"long"'
    assert api.get("/subjects/s/versions?deleted=true") == [1, 2]
    assert api.get("/subjects/s/versions?deletedOnly=true") == [2]
    assert api.ask("DELETE", "/subjects/s") == (200, [1])
    assert api.get("/subjects") == []
    assert api.get("/subjects?deleted=true") == ["s"]
    assert api.ask("GET", "/subjects/s/versions") == (404, 40401)
    assert api.get("/schemas/ids/1") == {"schema": '"int"'}
    assert api.ask("DELETE", "/subjects/s") == (404, 40404)
    assert api.ask("DELETE", "/subjects/s?permanent=true") == (200, [1, 2])
    assert api.ask("GET", "/schemas/ids/1") == (404, 40403)


def test_the_latest_version_with_the_given_metadata_is_found(api: Api) -> None:
    api.register("s", '"int"', metadata={"properties": {"release": "1", "x": "y"}})
    api.register("s", '"long"', metadata={"properties": {"release": "2", "x": "y"}})
    assert api.get("/subjects/s/metadata?key=x&value=y&key=release&value=1")["version"] == 1
    assert api.get("/subjects/s/metadata?key=x&value=y")["version"] == 2
    assert api.ask("GET", "/subjects/s/metadata?key=x&value=z") == (404, 40403)


def test_subjects_are_filtered_by_prefix_and_paged(api: Api) -> None:
    for subject in ("a", "ab", ":.lab:a"):
        api.register(subject, '"int"')
    assert api.get("/subjects") == [":.lab:a", "a", "ab"]
    assert api.get("/subjects?subjectPrefix=") == ["a", "ab"]
    assert api.get("/subjects?subjectPrefix=:*:ab") == ["ab"]
    assert api.get("/subjects?subjectPrefix=:.lab:") == [":.lab:a"]
    assert api.get("/subjects?limit=0&offset=2") == ["ab"]
    assert [each["subject"] for each in api.get("/schemas")] == ["a", "ab"]
    assert [each["subject"] for each in api.get("/schemas?subjectPrefix=:*:")] == [":.lab:a", "a", "ab"]


def test_a_name_without_a_context_is_found_in_others(api: Api) -> None:
    api.register(":.lab:s", '"int"')
    assert api.get("/subjects/s/versions/1")["subject"] == ":.lab:s"
    assert api.ask("POST", "/subjects/s", {"schema": '"int"'})[1]["subject"] == ":.lab:s"
    assert api.ask("POST", "/subjects/s", {"schema": '"long"'}) == (404, 40403)
    assert api.ask("GET", "/contexts/./subjects/s/versions/1") == (404, 40401)


def test_an_inlined_type_finds_the_schema_that_references_it(api: Api) -> None:
    """So a serializer sends the schema of a generated class."""
    inner = '{"type":"record","name":"Inner","fields":[]}'
    api.register("inner", inner)
    outer = '{"type":"record","name":"Outer","fields":[{"name":"i","type":%s}]}'
    api.register("outer", outer % '"Inner"', references=[{"name": "Inner", "subject": "inner", "version": 1}])
    assert api.ask("POST", "/subjects/outer", {"schema": outer % inner})[1]["id"] == 2
    assert api.register("outer", outer % inner) == 2


def test_an_alias_reads_and_writes_its_target_subject(api: Api) -> None:
    api.register("orders", '"int"')
    assert api.ask("PUT", "/config/bestellungen", {"alias": "orders"}) == (200, {"alias": "orders"})
    assert api.get("/subjects/bestellungen/versions/1")["subject"] == "orders"
    assert api.register("bestellungen", '"long"') == 2
    assert api.get("/subjects/orders/versions") == [1, 2]
    assert api.get("/schemas?subjectPrefix=best") == []
    found = api.get("/schemas?subjectPrefix=best&aliases=true&latestOnly=true")
    assert [(each["subject"], each["version"], each["aliases"]) for each in found] == [("orders", 2, ["bestellungen"])]


def test_schemas_are_filtered_by_rule_type(api: Api) -> None:
    rules = {"domainRules": [{"name": "a", "type": "CEL", "mode": "READ"}]}
    api.register("s", '"int"')
    api.register("s", '"long"', ruleSet=rules)
    assert [each["version"] for each in api.get("/schemas?ruleType=CEL")] == [2]
    assert api.get("/schemas?ruleType=ENCRYPT") == []
