"""Registry access: outages, failover, followers that lag, and the choice of the schema to write with."""

from __future__ import annotations

import json
import threading
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from moldau.core.base.errors import ConfigError
from moldau.serialization import lookups
from moldau.serialization.errors import InvalidData, RegistryUnavailable, SchemaRejected
from moldau.serialization.schema_cache import SchemaCache, wait_for_registry
from moldau.serialization.serdes import RegistryDeserializer, RegistrySerializer
from moldau.worker.rest import RestRequest, RestResponse, route
from moldau.worker.rest_server import RestServer
from tests.support.registry.registry_api import Api

CacheOf = Callable[..., SchemaCache]
SEVEN = b"\0\0\0\0\1\x0e"
LATEST = {"auto.register.schemas": False, "use.latest.version": True}


def user(*fields: dict[str, Any]) -> str:
    return json.dumps({"type": "record", "name": "User", "fields": [{"name": "id", "type": "int"}, *fields]})


AGE = {"name": "age", "type": "int", "default": 0}


def error(status: int, code: int) -> RestResponse:
    return RestResponse({"error_code": code, "message": "no"}, status)


class ScriptedRegistry:
    """Gives `response` to every request for a schema, once `released` is set."""

    def __init__(self) -> None:
        self.response: Any = {"schema": '"int"', "id": 1}
        self.requests = 0
        self.now_s = 0.0
        self.released = threading.Event()
        self.released.set()
        paths = [
            ("GET", "/schemas/ids/{id}"),
            ("POST", "/subjects/{s}/versions"),
            ("GET", "/subjects/{s}/versions/{v}"),
        ]
        self.listener = RestServer("127.0.0.1", 0, [route(*each, self._respond) for each in paths])

    def _respond(self, _: RestRequest) -> Any:
        self.requests += 1
        self.released.wait()
        return self.response


@pytest.fixture
def scripted() -> Iterator[ScriptedRegistry]:
    found = ScriptedRegistry()
    found.listener.start()
    yield found
    found.released.set()
    found.listener.close()


@pytest.fixture
def cache(scripted: ScriptedRegistry, cache_of: CacheOf) -> SchemaCache:
    return cache_of({"schema.registry.url": scripted.listener.url}, now_s=lambda: scripted.now_s)


def test_no_failure_of_the_registry_makes_a_record_bad(scripted: ScriptedRegistry, cache: SchemaCache) -> None:
    read = RegistryDeserializer(cache, "AVRO")
    write = RegistrySerializer(cache, "AVRO", "t", '"int"')
    working = scripted.response
    pages = [RestResponse(b"<html>", status, "text/html") for status in (200, 401, 404, 502)]
    errors = [error(500, 50001), error(429, 429), error(401, 40101), error(403, 40301), error(404, 404)]
    delays = []
    for scripted.response in [*errors, *pages, {"status": "ok"}, [], {"id": "x"}]:
        for _ in range(2):
            for call in (lambda: write(7), lambda: read(SEVEN)):
                with pytest.raises(RegistryUnavailable, match=scripted.listener.url) as raised:
                    call()
        assert scripted.listener.url in cache.problem
        delays.append(raised.value.retry_after_s)
        scripted.now_s += delays[-1]
    assert delays[:7] == [1, 2, 4, 8, 16, 20, 20]
    assert scripted.requests == 2 * len(delays)  # none during the back-off
    scripted.response = working
    assert (read(SEVEN), write(7), cache.problem) == (7, SEVEN, "")
    scripted.response = errors[0]
    assert (read(SEVEN), write(7)) == (7, SEVEN)


def test_an_avro_writer_reads_no_schema(scripted: ScriptedRegistry, cache: SchemaCache) -> None:
    assert RegistrySerializer(cache, "AVRO", "t", '"int"')(7) == SEVEN
    assert scripted.requests == 1


def test_a_registry_that_hangs_does_not_block_the_caller(
    scripted: ScriptedRegistry, cache: SchemaCache, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(lookups, "BLOCK_S", 0.01)
    scripted.released.clear()
    read = RegistryDeserializer(cache, "AVRO")
    stop = threading.Event()
    with pytest.raises(RegistryUnavailable, match="has not responded yet"):
        wait_for_registry(lambda: read(SEVEN), stop, on_wait=lambda _: stop.set())
    assert wait_for_registry(lambda: read(SEVEN), on_wait=lambda _: scripted.released.set()) == 7
    assert scripted.requests == 1


def test_an_unknown_id_is_bad_only_after_a_second_check(scripted: ScriptedRegistry, cache: SchemaCache) -> None:
    read = RegistryDeserializer(cache, "AVRO")
    working = scripted.response
    for scripted.response, delay_s, expected in [
        (error(404, 40403), 0, RegistryUnavailable),
        (error(500, 50001), 2, RegistryUnavailable),
        (error(404, 40403), 1, RegistryUnavailable),  # the outage restarts the check
        (error(404, 40403), 2, InvalidData),
        (error(404, 40403), 3, InvalidData),  # a topic full of such records is not slowed down
        (error(404, 40403), 3600, RegistryUnavailable),
    ]:
        scripted.now_s += delay_s
        with pytest.raises(expected):
            read(SEVEN)
    scripted.response = working
    scripted.now_s += 2
    assert read(SEVEN) == 7


def test_a_failing_registry_url_is_skipped_for_the_next_one(
    api: Api, scripted: ScriptedRegistry, cache_of: CacheOf
) -> None:
    api.register("a", '"int"')
    api.register("b", '"long"')
    given = {"schema.registry.url": f"{scripted.listener.url},{api.listener.url}", "missing.schema.recheck.ms": 0}
    for scripted.response in (error(404, 40403), error(503, 503)):
        cache = cache_of(given)
        scripted.requests = 0
        assert [cache.schema(each).parsed.text for each in (1, 2)] == ['"int"', '"long"']
        assert scripted.requests == 1
    with pytest.raises(RegistryUnavailable):  # the one that is down may have it
        cache.schema(3)


def test_a_schema_that_cannot_be_parsed_is_not_the_records_fault(
    scripted: ScriptedRegistry, cache: SchemaCache
) -> None:
    scripted.response = {"schema": "{"}
    with pytest.raises(ConfigError, match="cannot use schema 1"):
        RegistryDeserializer(cache, "AVRO")(SEVEN)


def test_an_incompatible_schema_is_explained(api: Api, cache_of: CacheOf) -> None:
    api.register("t-value", user())
    write = RegistrySerializer(cache_of(), "AVRO", "t", user({"name": "age", "type": "int"}))
    with pytest.raises(SchemaRejected, match=r"incompatible with subject t-value: .*age.*default"):
        write({"id": 1, "age": 2})


def test_without_auto_registration_only_known_schemas_are_written(api: Api, cache_of: CacheOf) -> None:
    api.register("t-value", user())
    cache = cache_of({"auto.register.schemas": False, "missing.schema.recheck.ms": 0})
    assert RegistrySerializer(cache, "AVRO", "t", user())({"id": 7}) == SEVEN
    with pytest.raises(SchemaRejected, match="not registered under t-value"):
        RegistrySerializer(cache, "AVRO", "t", user(AGE)).prepare()
    assert api.get("/subjects/t-value/versions") == [1]


def test_values_are_written_with_the_selected_schema_not_just_its_id(api: Api, cache_of: CacheOf) -> None:
    api.register("t-value", user())
    api.register("t-value", user(AGE))
    assert RegistrySerializer(cache_of(LATEST), "AVRO", "t", user())({"id": 7}) == b"\0\0\0\0\2\x0e\0"
    by_id = cache_of({"auto.register.schemas": False, "use.schema.id": 1})
    assert RegistrySerializer(by_id, "AVRO", "other", None)({"id": 7}) == SEVEN
    with pytest.raises(InvalidData, match="age"):
        RegistrySerializer(by_id, "AVRO", "t", user(AGE))({"id": 7, "age": 1})
    with pytest.raises(SchemaRejected, match="of type AVRO, not JSON"):
        RegistrySerializer(by_id, "JSON", "t", None).prepare()
    wider = user().replace('"int"', '"long"')
    with pytest.raises(SchemaRejected, match=r"latest\.compatibility\.strict"):
        RegistrySerializer(cache_of(LATEST), "AVRO", "t", wider).prepare()
    assert RegistrySerializer(cache_of(LATEST | {"latest.compatibility.strict": False}), "AVRO", "t", wider)({"id": 7})


def test_the_latest_version_expires_but_outlasts_an_outage(scripted: ScriptedRegistry, cache_of: CacheOf) -> None:
    given = LATEST | {"schema.registry.url": scripted.listener.url, "latest.cache.ttl.sec": 5}
    write = RegistrySerializer(cache_of(given, now_s=lambda: scripted.now_s), "AVRO", "t", None)
    first, second = scripted.response, {"schema": '"long"', "id": 2}
    ids = []
    for scripted.now_s, scripted.response in [(0, first), (4, second), (5, error(500, 500)), (9, second)]:
        ids.append(write.prepare().id)
    assert ids == [1, 1, 1, 2]
