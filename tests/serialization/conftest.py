"""A registry in memory, and caches of it."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

import pytest

from moldau.serialization import lookups
from moldau.serialization.schema_cache import SchemaCache
from moldau.serialization.settings import SerializerSettings
from tests.support.registry.memory_registry import MemoryTopic
from tests.support.registry.registry_api import Api


@pytest.fixture
def api() -> Iterator[Api]:
    found = Api(MemoryTopic())
    yield found
    found.close()


@pytest.fixture
def cache_of(api: Api, monkeypatch: pytest.MonkeyPatch) -> Iterator[Callable[..., SchemaCache]]:
    """Its caches wait for every response, however busy the machine is."""
    monkeypatch.setattr(lookups, "BLOCK_S", 60.0)
    caches: list[SchemaCache] = []

    def create(given: dict[str, Any] | None = None, **more: Any) -> SchemaCache:
        settings = SerializerSettings.parse({"schema.registry.url": api.listener.url, **(given or {})})
        caches.append(SchemaCache(settings, **more))
        return caches[-1]

    yield create
    for cache in caches:
        cache.close()
