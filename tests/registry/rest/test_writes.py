"""Writes go to the leader."""

from __future__ import annotations

from tests.support.registry.memory_registry import MemoryLeader
from tests.support.registry.registry_api import Api

V1 = "application/vnd.schemaregistry.v1+json"


def test_a_registry_that_does_not_lead_sends_writes_on(api: Api) -> None:
    """Both have the same topic, as two registries of a cluster do."""
    follower = Api(api.topic, MemoryLeader(api.topic, f"http://{api.listener.address}"))
    try:
        assert follower.register("s", '"int"') == 1
        assert follower.answer.headers["Content-Type"] == V1
        assert follower.get("/subjects") == ["s"]
        assert follower.ask("DELETE", "/subjects/s?permanent=true") == (404, 40405)
        assert follower.ask("PUT", "/config/s", {"compatibility": "FULL"}) == (200, {"compatibility": "FULL"})
        written = len(api.topic.records)
        assert follower.register("s", '"int"') == 1
        assert len(api.topic.records) == written
        # Whoever is asked as the leader and is not says so, and sends nothing on.
        assert follower.ask("DELETE", "/subjects/s", X_Moldau_Forwarded="true") == (500, 50004)
        assert api.get("/subjects") == ["s"]
    finally:
        follower.close()


def test_registering_a_known_schema_needs_no_leader(api: Api) -> None:
    api.register("s", '"int"')
    alone = Api(api.topic, MemoryLeader(api.topic, "http://127.0.0.1:0"))
    assert alone.register("s", '"int"') == 1
    alone.close()
