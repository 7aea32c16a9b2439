"""Routes, contexts, logins, health and metrics."""

from __future__ import annotations

from collections.abc import Collection
from typing import Any

from moldau.registry.errors import RegistryError
from moldau.security.acl import AclOperation
from moldau.serialization.registry_client import RegistryClient
from tests.support.registry.memory_registry import MemoryLeader, MemoryTopic
from tests.support.registry.registry_api import Api


def test_a_context_has_its_own_ids_and_config(api: Api) -> None:
    api.register("s", '"int"')
    assert api.ask("POST", "/contexts/.lab/subjects/s/versions", {"schema": '"long"'}) == (200, {"id": 1})
    assert api.get("/contexts") == [".", ".lab"]
    assert api.get("/contexts/.lab/schemas/ids/1") == {"schema": '"long"'}
    assert api.get("/schemas/ids/1?subject=:.lab:") == {"schema": '"long"'}
    assert api.get("/schemas/ids/1?subject=s") == {"schema": '"int"'}
    assert api.get("/contexts/.lab/subjects") == [":.lab:s"]
    assert api.get("/subjects/:.lab:s/versions") == [1]
    assert api.ask("PUT", "/contexts/.lab/config", {"compatibility": "NONE"})[0] == 200
    assert api.get("/config/:.lab:s?defaultToGlobal=true") == {"compatibilityLevel": "NONE"}
    assert api.get("/config") == {"compatibilityLevel": "BACKWARD"}


def test_a_context_in_the_path_needs_no_dot(api: Api) -> None:
    api.register("s", '"int"')
    record = '{"type": "record", "name": "R", "fields": []}'
    assert api.ask("POST", "/contexts/lab/subjects/r/versions", {"schema": record}) == (200, {"id": 1})
    referring = {"schema": '["R"]', "references": [{"name": "R", "subject": "r", "version": 1}]}
    assert api.ask("POST", "/contexts/lab/subjects/s/versions", referring) == (200, {"id": 2})
    assert api.get("/contexts") == [".", ".lab"]
    assert api.get("/contexts/lab/subjects") == [":.lab:r", ":.lab:s"]
    assert api.get("/contexts/lab/schemas/ids/1") == api.get("/contexts/.lab/schemas/ids/1")


def test_subjects_that_were_stored_without_the_dot_stay_reachable(api: Api) -> None:
    api.register(":lab:old", '"int"')
    api.register(":.lab:old", '"long"')
    assert api.get("/contexts/lab/subjects/old/versions/1")["schema"] == '"int"'
    assert api.get("/contexts/lab/schemas/ids/1?subject=old") == {"schema": '"int"'}
    assert api.ask("POST", "/contexts/lab/subjects/new/versions", {"schema": '"string"'}) == (200, {"id": 2})
    assert api.get("/contexts/lab/subjects") == [":lab:new", ":lab:old"]
    assert api.get("/contexts/.lab/subjects") == [":.lab:old"]


def test_a_setting_that_was_stored_without_the_dot_still_applies(api: Api) -> None:
    api.ask("PUT", "/config/:lab:s", {"compatibility": "NONE"})
    for schema in ('"int"', '"string"'):
        assert api.ask("POST", "/contexts/lab/subjects/s/versions", {"schema": schema})[0] == 200


def test_a_later_name_without_the_dot_hides_no_subject_of_the_context(api: Api) -> None:
    api.ask("POST", "/contexts/lab/subjects/s/versions", {"schema": '"long"'})
    api.register(":lab:other", '"int"')
    assert api.get("/contexts/lab/schemas/ids/1?subject=s") == {"schema": '"long"'}


def test_contexts_that_are_empty_can_be_deleted(api: Api) -> None:
    api.register(":.lab:s", '"int"')
    assert api.get("/contexts?contextPrefix=.l") == [".lab"]
    assert api.ask("DELETE", "/contexts/.lab") == (422, 42211)
    api.ask("DELETE", "/subjects/:.lab:s")
    api.ask("DELETE", "/subjects/:.lab:s?permanent=true")
    assert api.ask("DELETE", "/contexts/.lab") == (204, None)
    assert api.get("/contexts") == ["."]


def test_metrics_show_leadership_and_the_subject_count(api: Api) -> None:
    api.register("s", '"int"')
    with RegistryClient(f"http://{api.listener.address}") as client:
        text = client.exchange("GET", "/metrics", None, {}).body.decode()
    assert "moldau_registry_leads 1\n" in text
    assert "moldau_registry_subjects 1\n" in text


def test_health_fails_without_a_leader(api: Api) -> None:
    assert api.get("/health")["status"] == "healthy"
    lost = Api(MemoryTopic(), MemoryLeader(MemoryTopic(), ""))
    assert lost.ask("GET", "/health")[0] == 503
    lost.close()


class Guarded:
    """Ann may read topic `a` and write `w`; nobody else is known."""

    def log_in(self, authorization: str | None) -> Any:
        if authorization != "Basic ann":
            raise RegistryError(401, "who?")
        return self

    def allowed_topics(self, operation: AclOperation, topics: Collection[str]) -> Collection[str]:
        return [
            topic for topic in topics if (topic, operation) in {("a", AclOperation.READ), ("w", AclOperation.WRITE)}
        ]

    def allows_cluster(self, operation: AclOperation) -> bool:
        return False


def test_every_route_checks_authorization() -> None:
    topic = MemoryTopic()
    leader = Api(topic)
    for subject in ("a-value", "b-value"):
        leader.register(subject, '"int"')
    leader.register("b-value", '"long"')
    leader.close()
    api = Api(topic, MemoryLeader(topic), Guarded().log_in)
    ann = {"Authorization": "Basic ann"}
    written = len(topic.records)
    try:
        assert api.ask("GET", "/subjects") == (401, 401)
        assert "Basic" in api.answer.headers["WWW-Authenticate"]
        assert api.ask("GET", "/subjects", **ann) == (200, ["a-value"])
        assert [each["subject"] for each in api.ask("GET", "/schemas", **ann)[1]] == ["a-value"]
        assert api.ask("GET", "/schemas/ids/1/subjects", **ann) == (200, ["a-value"])
        assert api.ask("GET", "/schemas/ids/2", **ann) == (403, 40301)
        schema = {"schema": '"string"'}
        refused = [
            *[("GET", f"/subjects/b-value{end}", None) for end in ("/versions", "/versions/1", "/versions/1/schema")],
            *[("GET", f"/subjects/b-value{end}", None) for end in ("/versions/1/referencedby", "/metadata")],
            ("GET", "/config/b-value", None),
            ("GET", "/mode/b-value", None),
            ("POST", "/subjects/b-value", schema),
            ("POST", "/compatibility/subjects/b-value/versions", schema),
            ("DELETE", "/subjects/a-value", None),
            ("POST", "/compatibility/subjects/b-value/versions/1", schema),
            ("DELETE", "/config/a-value", None),
            ("POST", "/subjects/a-value/versions", schema),
            ("DELETE", "/subjects/a-value/versions/1", None),
            ("PUT", "/config", {"compatibility": "NONE"}),
            ("PUT", "/config/a-value", {"compatibility": "NONE"}),
            ("PUT", "/mode", {"mode": "READONLY"}),
            ("PUT", "/mode/a-value", {"mode": "READONLY"}),
            ("DELETE", "/config", None),
            ("DELETE", "/mode", None),
            ("DELETE", "/mode/a-value", None),
            ("PUT", "/contexts/.lab/config", {"compatibility": "NONE"}),
            ("DELETE", "/contexts/.lab", None),
        ]
        for method, path, body in refused:
            assert api.ask(method, path, body, **ann) == (403, 40301), path
        assert len(topic.records) == written
        assert api.ask("POST", "/subjects/w-value/versions", schema, **ann)[0] == 200
    finally:
        api.close()
