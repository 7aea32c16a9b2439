"""Defines the requests, responses and routes of the REST APIs. `moldau.worker.rest_server` serves them."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple
from urllib.parse import unquote

import msgspec

from moldau.client.permissions import ALL_PERMISSIONS, Permissions

JSON_DEPTH_MAX = 100
JSON_DEPTH_CEILING = 250  # the highest configurable depth; limited because handlers process values recursively
REQUESTS_MAX = 32  # the most requests that are handled at the same time

JSON = "application/json"
NO_CONTENT = 204

_NAME = re.compile(r"\{(\w+)\}")


class RestError(Exception):
    """An error that is sent as a response in Kafka Connect's format: `{"error_code", "message"}`."""

    def __init__(self, status: int, message: str) -> None:
        super().__init__(message)
        self.status = status


class RestRequest(NamedTuple):
    """An HTTP request, as a route's handler receives it.

    `path` and `query` hold the decoded parameters, and `query_pairs` also keeps repeated ones. Header names are
    case-insensitive. `target` is the path and query string as received. `caller` holds the user's permissions, which
    are unlimited on a listener without logins.
    """

    path: Mapping[str, str]
    query: Mapping[str, str]
    body: bytes
    query_pairs: Sequence[tuple[str, str]] = ()
    headers: Mapping[str, str] = {}
    method: str = "GET"
    target: str = "/"
    json_depth_max: int = JSON_DEPTH_MAX
    caller: Permissions = ALL_PERMISSIONS

    def json(self) -> Any:
        """Return the decoded body. Raise RestError if it is not JSON or is nested too deeply."""
        too_deep = RestError(400, f"the request's body is nested deeper than {self.json_depth_max} levels")
        try:
            value = msgspec.json.decode(self.body)
        except (msgspec.DecodeError, UnicodeDecodeError) as error:
            raise RestError(400, f"the request's body is not valid JSON: {error}") from None
        except RecursionError:
            raise too_deep from None
        if _is_too_deep(value, self.json_depth_max):
            raise too_deep
        return value

    def json_object(self) -> dict[str, Any]:
        """Return the decoded body. Raise RestError if it is not a JSON object."""
        if not isinstance(body := self.json(), dict):
            raise RestError(400, "the request's body is not a JSON object")
        return body


def _is_too_deep(value: Any, depth_max: int) -> bool:
    level = [value]
    for _ in range(depth_max):
        containers = (node.values() if isinstance(node, dict) else node for node in level if type(node) in (dict, list))
        level = [item for items in containers for item in items]
    return any(isinstance(node, dict | list) for node in level)


class RestResponse(NamedTuple):
    """An HTTP response. A `body` of bytes is sent unchanged, None is empty, and anything else becomes JSON."""

    body: Any = None
    status: int = 200
    content_type: str = JSON
    headers: Mapping[str, str] = {}


RestHandler = Callable[[RestRequest], Any]
AccessRule = Callable[[RestRequest], None]  # raises RestError; see `moldau.worker.access`


class RestRoute(NamedTuple):
    method: str
    pattern: re.Pattern[str]
    handler: RestHandler
    access: AccessRule | None = None


def route(method: str, path: str, handler: RestHandler, access: AccessRule | None = None) -> RestRoute:
    """Return a route for a path template such as `/connectors/{name}`.

    `handler` may block, and returns a RestResponse or just a body. `access` decides who may use the route on a listener
    with logins. By default, nobody may.
    """
    pattern = "".join(
        f"(?P<{piece}>[^/]+)" if index % 2 else re.escape(piece) for index, piece in enumerate(_NAME.split(path))
    )
    return RestRoute(method, re.compile(f"{pattern}/?"), handler, access)


def find_route(routes: Sequence[RestRoute], method: str, path: str) -> tuple[RestHandler, dict[str, str]]:
    """Return a request's handler and its decoded path parameters. Raise RestError if no route matches.

    `path` is matched while still percent-encoded, so that a parameter may contain `/`. Starlette's router is not used,
    because it decodes the path before matching.
    """
    allowed = set()
    for candidate in routes:
        if match := candidate.pattern.fullmatch(path):
            if candidate.method == ("GET" if method == "HEAD" else method):
                return candidate.handler, {name: unquote(value) for name, value in match.groupdict().items()}
            allowed.add(candidate.method)
    if allowed:
        raise RestError(405, f"{path} allows {', '.join(sorted(allowed))}, not {method}")
    raise RestError(404, f"there is nothing at {path}")
