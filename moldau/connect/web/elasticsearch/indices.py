"""Creates an index or a data stream with a suitable mapping before its first document is sent.

An existing mapping is never changed. If no index template matches a new data stream, the template `moldau-NAME` is
created for that name alone.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from dataclasses import dataclass, field
from http import HTTPStatus
from typing import Any
from urllib.parse import quote

import msgspec

from moldau.connect.batching import TargetUnavailable
from moldau.connect.records import Schema
from moldau.connect.runtime.tasks import ConnectorTaskFailed
from moldau.connect.web.elasticsearch.documents import Action, is_entry_list
from moldau.connect.web.elasticsearch.responses import is_outage, request_error
from moldau.connect.web.elasticsearch.settings import ElasticsearchSettings
from moldau.connect.web.endpoint import Endpoint
from moldau.core.net.http_client import HttpResponse

logger = logging.getLogger("moldau.connect")

_KNOWN_MAX = 10_000
_TYPES = {
    "int8": "byte",
    "int16": "short",
    "int32": "integer",
    "int64": "long",
    "float": "float",
    "double": "double",
    "decimal": "double",
    "boolean": "boolean",
    "bytes": "binary",
    "date": "date",
    "time": "date",
    "timestamp": "date",
}
_TEXT = {"type": "text", "fields": {"keyword": {"type": "keyword", "ignore_above": 256}}}
# Map `timestamp` as a date. This is a dynamic template, so that an explicit mapping in the user's index template takes
# precedence.
_MILLIS = {"moldau_timestamp": {"path_match": "timestamp", "match_mapping_type": "long", "mapping": {"type": "date"}}}
# Map `message` as text even if the first message looks like a date. The index would otherwise reject ordinary messages.
_MESSAGE = {"moldau_message": {"path_match": "message", "match_mapping_type": "date", "mapping": _TEXT}}


@dataclass
class Indices:
    """Creates indices and data streams with their mappings.

    If the user lacks the privilege, the cluster creates them automatically when documents arrive.
    """

    settings: ElasticsearchSettings
    endpoint: Endpoint
    require_success: Callable[[HttpResponse], None]
    _known: set[str] = field(default_factory=set)

    def prepare(self, action: Action) -> None:
        """Create the action's index or data stream and its mapping, if they are needed and missing.

        Raise TargetUnavailable for an outage, and ConnectorTaskFailed for a wrong setup.
        """
        if action.index in self._known:
            return
        settings = self.settings
        if not (action.schema or action.has_millis or settings.is_stream or settings.resources):
            return
        name = quote(action.index, safe="")
        mapping = self._mapping(action)
        response = self.request("GET", f"/{name}/_mapping")
        if response.status == HTTPStatus.NOT_FOUND:
            if settings.resources:
                raise ConnectorTaskFailed(f"{action.index} does not exist; check topic.to.external.resource.mapping")
            if settings.is_stream:
                self._report(action, self._create_stream(action.index, mapping))
            else:
                self._report(action, self.request("PUT", f"/{name}", {"mappings": mapping}))
        elif response.status != HTTPStatus.OK:
            self._report(action, response)
        elif mapping and _has_no_mapping(response.body, action.index):
            self._report(action, self.request("PUT", f"/{name}/_mapping", mapping))
        if len(self._known) >= _KNOWN_MAX:
            self._known.clear()
        self._known.add(action.index)

    def properties(self, schema: Schema) -> dict[str, Any]:
        """Return the mapping of each field of a struct."""
        return dict(self._field(schema).get("properties", {}))

    def _create_stream(self, stream: str, mapping: dict[str, Any]) -> HttpResponse:
        """Create a data stream, and an index template for it if none matches.

        Elasticsearch has built-in templates for logs-*-* and metrics-*-*, but OpenSearch has none.
        """
        name = quote(stream, safe="")
        response = self.request("PUT", f"/_data_stream/{name}")
        if b"no matching index template" not in response.body:
            return response
        mapping.get("properties", {}).pop("@timestamp", None)
        template = {"index_patterns": [stream], "data_stream": {}, "template": {"mappings": mapping}}
        response = self.request("PUT", f"/_index_template/moldau-{name}", template)
        # Fail here, because sending documents would create an ordinary index instead of a data stream.
        if response.status != HTTPStatus.OK:
            raise ConnectorTaskFailed(
                f"the data stream {stream} needs an index template with `data_stream`; create one yourself. The "
                f"sink's attempt failed: {self.endpoint.describe(response)}"
            )
        return self.request("PUT", f"/_data_stream/{name}")

    def request(self, method: str, path: str, content: Any = None) -> HttpResponse:
        """Send a request about an index and return the response. Raise an error for an outage or a failed login."""
        response = self.endpoint.request(method, path, None if content is None else msgspec.json.encode(content))
        if response.status in (401, 408, 429, 502, 503, 504):
            self.require_success(response)
        # Two kinds of block are not outages, because documents can still be written: a block on metadata, and
        # OpenSearch's block on creating indices.
        lets_documents_pass = response.status == HTTPStatus.FORBIDDEN and (
            path.endswith("/_mapping") or b"index_create_block_exception" in response.body
        )
        if is_outage(request_error(response)) and not lets_documents_pass:
            raise TargetUnavailable(self.endpoint.describe(response))
        return response

    def _report(self, action: Action, response: HttpResponse) -> None:
        """Warn if a request to prepare an index has failed, unless the index already exists."""
        if response.status != HTTPStatus.OK and b"resource_already_exists_exception" not in response.body:
            why = self.endpoint.describe(response)
            logger.warning("%s leaves the mapping of %s to the cluster: %s", self.settings.name, action.index, why)

    def _mapping(self, action: Action) -> dict[str, Any]:
        """Return the mapping for a new index, based on its first document."""
        mapping: dict[str, Any] = {}
        if action.schema is not None and action.schema.type == "struct":
            mapping = self._field(action.schema)
        if action.has_millis:
            mapping.get("properties", {}).pop("timestamp", None)
            mapping["dynamic_templates"] = [_MILLIS, _MESSAGE]
        return mapping

    def _field(self, schema: Schema | None) -> dict[str, Any]:
        """Return the Elasticsearch mapping for a field with this Connect schema."""
        if schema is None or schema.type == "string":
            return _TEXT
        if schema.type == "array":
            return self._field(schema.items)
        if schema.type == "struct":
            dots = self.settings.dot_replacement
            fields = {name if dots is None else name.replace(".", dots): of for name, of in schema.fields.items()}
            return {"properties": {name: self._field(of) for name, of in fields.items()}}
        if schema.type != "map":
            return {"type": "keyword" if schema.type == "time" and schema.micros else _TYPES[schema.type]}
        if is_entry_list(schema, self.settings.compact_maps):
            return {"properties": {"key": self._field(schema.keys), "value": self._field(schema.items)}}
        return {"type": "object"}


def _has_no_mapping(body: bytes, index: str) -> bool:
    try:
        return bool(msgspec.json.decode(body) == {index: {"mappings": {}}})
    except msgspec.DecodeError:
        return False
