"""The registry's REST API over a topic in memory, and a client that shows status and `error_code`."""

from __future__ import annotations

import http.client
import json
from typing import Any, cast

from moldau.registry.leader.election import LeaderElection
from moldau.registry.rest.auth import LogIn, allow_all
from moldau.registry.rest.routes import RegistryRestApi
from moldau.registry.store.topic import SchemasTopic
from moldau.worker.rest_server import RestServer
from tests.support.registry.memory_registry import MemoryLeader, MemoryTopic


class Api:
    """A listener, and one connection to it."""

    def __init__(self, topic: MemoryTopic, leader: MemoryLeader | None = None, access: LogIn | None = None) -> None:
        leader = leader or MemoryLeader(topic)
        self._api = RegistryRestApi(
            cast(SchemasTopic, topic), cast(LeaderElection, leader), access or allow_all, "the-cluster"
        )
        self.topic = topic
        self.listener = RestServer("127.0.0.1", 0, self._api.routes(), keep_alive=True)
        self.listener.start()
        self._connection = http.client.HTTPConnection(self.listener.address, timeout=30)

    def ask(self, method: str, path: str, body: Any = None, **headers: str) -> tuple[int, Any]:
        content = None if body is None else json.dumps(body)
        self._connection.request(
            method, path, content, {name.replace("_", "-"): text for name, text in headers.items()}
        )
        self.answer = self._connection.getresponse()
        said = self.answer.read()
        found: Any = json.loads(said) if said else None
        return self.answer.status, found.get("error_code", found) if self.answer.status >= 400 else found

    def get(self, path: str) -> Any:
        status, found = self.ask("GET", path)
        assert status == 200, found
        return found

    def register(self, subject: str, text: str, **more: Any) -> int:
        status, found = self.ask("POST", f"/subjects/{subject}/versions", {"schema": text, **more})
        assert status == 200, found
        return int(found["id"])

    def close(self) -> None:
        self._connection.close()
        self.listener.close()
        self._api.close()
