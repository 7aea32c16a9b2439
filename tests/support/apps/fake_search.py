"""The part of OpenSearch that the sink and its tests use. The same tests run against the real one in `prove`."""

from __future__ import annotations

import json
import re
import threading
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import unquote, urlsplit

from moldau.core.net.http_client import HttpClient
from tests.support.apps.web_server import Reply, Request, WebServer

CONTENT_MAX = 1 << 20  # http.max_content_length, here and in the real one
_RESULTS = {(False, 200): "updated", (False, 201): "created", (True, 200): "deleted", (True, 404): "not_found"}


class SearchApi:
    """What tests ask of a server at `url`."""

    url: str

    def call(self, method: str, path: str, content: Any = None) -> Any:
        client = HttpClient("127.0.0.1", urlsplit(self.url).port, timeout_s=120, response_max=1 << 30)
        body = None if content is None else json.dumps(content).encode()
        response = client.request(method, path, body, {"Content-Type": "application/json"})
        assert response.status == 200, response.body
        return json.loads(response.body)

    def documents(self, index: str) -> dict[str, Any]:
        """By id."""
        self.call("POST", f"/{index}/_refresh")
        return {hit["_id"]: hit["_source"] for hit in self.call("GET", f"/{index}/_search?size=10000")["hits"]["hits"]}

    def types(self, index: str) -> dict[str, str]:
        (found,) = self.call("GET", f"/{index}/_mapping").values()
        return {name: each.get("type", "object") for name, each in found["mappings"]["properties"].items()}


@dataclass
class _Index:
    mappings: dict[str, Any] = field(default_factory=dict)
    is_stream: bool = False
    is_blocked: bool = False
    documents: dict[str, Any] = field(default_factory=dict)
    versions: dict[str, int] = field(default_factory=dict)


class _Refused(Exception):
    def __init__(self, status: int, kind: str, reason: str = "") -> None:
        self.content = {"status": status, "error": {"type": kind, "reason": reason}}


class FakeSearch(WebServer, SearchApi):
    """`item_status` may fail an item of a bulk request before it is applied."""

    def __init__(self, port: int = 0) -> None:
        super().__init__(self._respond, port=port)
        self.indices: dict[str, _Index] = {}
        self.item_status: Callable[[Any], int | None] = lambda _: None
        self._templates: dict[str, Any] = {}  # by their one pattern
        self._lock = threading.Lock()

    def _respond(self, request: Request) -> Reply:
        if len(request.body) > CONTENT_MAX:
            return Reply(413)
        try:
            with self._lock:
                return Reply(200, json.dumps(self._route(request)).encode())
        except _Refused as refused:
            return Reply(int(str(refused.content["status"])), json.dumps(refused.content).encode())

    def _route(self, request: Request) -> Any:
        path = [unquote(each) for each in urlsplit(request.path).path.split("/")[1:]]
        if path == ["_bulk"]:
            return self._bulk(request.body)
        content = json.loads(request.body or "{}")
        match request.method, path:
            case "PUT", ["_index_template", _]:
                self._templates[content["index_patterns"][0]] = content
            case "PUT", ["_data_stream", name] if name not in self._templates:
                raise _Refused(400, "illegal_argument_exception", "no matching index template found for data stream")
            case "PUT", ["_data_stream", name] | [name]:
                if name in self.indices:
                    raise _Refused(400, "resource_already_exists_exception")
                self._create(name, content.get("mappings", {}))
            case "DELETE", [name]:
                del self.indices[name]
            case _, [name, _] if name not in self.indices:
                raise _Refused(404, "index_not_found_exception")
            case "GET", [name, "_mapping"]:
                return {name: {"mappings": self.indices[name].mappings}}
            case "PUT", [name, "_mapping"]:
                mappings = self.indices[name].mappings
                if "properties" in content:
                    content["properties"] = mappings.get("properties", {}) | content["properties"]
                mappings |= content
            case "GET", [name, "_count"]:
                return {"count": len(self.indices[name].documents)}
            case "POST", [name, "_delete_by_query"]:
                index = self.indices[name]
                filters = content["query"]["bool"]["filter"]
                index.documents = {
                    key: source for key, source in index.documents.items() if not _matches(source, filters)
                }
            case "PUT", [name, "_settings"]:
                self.indices[name].is_blocked = any(content.values())
            case "GET", [name, "_search"]:
                found = self.indices[name].documents.items()
                return {"hits": {"hits": [{"_id": key, "_source": source} for key, source in found]}}
        return {}

    def _create(self, name: str, mappings: dict[str, Any]) -> _Index:
        template = self._templates.get(name, {})
        index = _Index(template.get("template", {}).get("mappings", {}) | mappings, "data_stream" in template)
        self.indices[name] = index
        return index

    def _bulk(self, body: bytes) -> Any:
        assert body.endswith(b"\n")
        lines = map(json.loads, body.splitlines())
        items = []
        for line in lines:
            ((kind, action),) = line.items()
            try:
                status = self._apply(kind, action, None if kind == "delete" else next(lines))
                items.append({kind: {"status": status, "result": _RESULTS[kind == "delete", status]}})
            except _Refused as refused:
                items.append({kind: refused.content})
        return {"items": items}

    def _apply(self, kind: str, action: dict[str, Any], source: Any) -> int:
        if status := self.item_status(source):
            raise _Refused(status, "injected_exception")
        index = self.indices.get(action["_index"]) or self._create(action["_index"], {})
        key = action.get("_id", f"generated-{len(index.documents)}")
        if index.is_blocked:
            raise _Refused(403, "cluster_block_exception", "blocked by: [FORBIDDEN/8/index write (api)]")
        if index.is_stream and kind != "create":
            reason = "only write ops with an op_type of create are allowed in data streams"
            raise _Refused(400, "illegal_argument_exception", reason)
        if source is not None:
            source = index.documents.get(key, {}) | source["doc"] if kind == "update" else source
            _map(index.mappings, source)
        least = index.versions.get(key, -1) + (action.get("version_type") == "external")
        if action.get("version", least) < least or (kind == "create" and key in index.documents):
            raise _Refused(409, "version_conflict_engine_exception")
        index.versions[key] = action.get("version", 1)
        if kind == "delete":
            return 404 if index.documents.pop(key, None) is None else 200
        status = 200 if key in index.documents else 201
        index.documents[key] = source
        return status


def _matches(source: dict[str, Any], filters: list[dict[str, Any]]) -> bool:
    """Return whether a document passes all filters, which are `term`, or `range` with `lt`."""
    for condition in filters:
        ((kind, fields),) = condition.items()
        ((path, wanted),) = fields.items()
        outer, inner = path.split(".")
        value = source.get(outer, {}).get(inner)
        if value is None or not (value == wanted if kind == "term" else value < wanted["lt"]):
            return False
    return True


def _require_mapped(properties: dict[str, Any], path: str, value: Any, parent: str) -> None:
    name, dot, rest = path.partition(".")
    if name not in properties:
        reason = f"mapping set to strict, dynamic introduction of [{name}] within [{parent}] is not allowed"
        raise _Refused(400, "strict_dynamic_mapping_exception", reason)
    if dot:
        items = [{rest: value}]
    elif isinstance(value, list):
        items = value
    else:
        items = [value]
    for item in items:
        for inner in item.items() if isinstance(item, dict) else ():
            _require_mapped(properties[name]["properties"], *inner, name if parent == "_doc" else f"{parent}.{name}")


def _map(mappings: dict[str, Any], source: dict[str, Any]) -> None:
    """Dynamic mapping of the top level."""
    properties = mappings.setdefault("properties", {})
    dynamic = {
        rule["path_match"]: rule["mapping"] for each in mappings.get("dynamic_templates", []) for rule in each.values()
    }
    for path, value in source.items():
        if value is None:
            continue
        name, dot, _ = path.partition(".")
        if mappings.get("dynamic") == "strict":
            _require_mapped(properties, path, value, "_doc")
        if re.match(r"\d{4}-\d\d-\d\d", str(value)):
            kind = "date"
        elif dot or isinstance(value, dict):
            kind = "object"
        elif isinstance(value, int):
            kind = "long"
        else:
            kind = "text"
        known = properties.setdefault(name, dynamic.get(name, {"type": kind})).get("type", "object")
        if dot and known != "object":
            raise _Refused(400, "mapper_parsing_exception", f"Existing mapping for [{name}] must be of type object")
        if known == "object" and kind != "object" and not isinstance(value, list):
            reason = f"object mapping for [{name}] tried to parse field [{name}] as object, but found a concrete value"
            raise _Refused(400, "mapper_parsing_exception", reason)
        if (known, kind) in (("date", "text"), ("text", "object")) or (known == "long" and kind != "long"):
            raise _Refused(400, "mapper_parsing_exception", f"failed to parse field [{name}] of type [{known}]")
