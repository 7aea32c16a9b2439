"""Negotiates the media types of requests and responses.

All supported types mean the same JSON, but clients and proxies check the type's name.
"""

from __future__ import annotations

from functools import lru_cache

from moldau.registry.errors import RegistryError
from moldau.worker.rest import JSON, RestRequest

V1 = "application/vnd.schemaregistry.v1+json"
# If the client accepts several of these types equally, the first is used.
RESPONSE_TYPES = (V1, "application/vnd.schemaregistry+json", JSON)
# The last two types are accepted because Java and curl send them by default.
REQUEST_TYPES = ("", *RESPONSE_TYPES, "application/octet-stream", "application/x-www-form-urlencoded")


def check(request: RestRequest) -> None:
    """Raise RegistryError if the client does not accept JSON, or sends an unsupported media type."""
    if not _accepted(request.headers.get("Accept", "")):
        raise RegistryError(406, "HTTP 406 Not Acceptable: responses are JSON")
    if request.body and _name(request.headers.get("Content-Type", "")) not in REQUEST_TYPES:
        raise RegistryError(415, f"HTTP 415 Unsupported Media Type: send {V1} or {JSON}")


def content_type(request: RestRequest) -> str:
    return _accepted(request.headers.get("Accept", "")) or V1


@lru_cache(100)
def _accepted(accept: str) -> str:
    """Return the best media type for an `Accept` header, or "" if none is acceptable."""
    if not accept.strip():
        return V1
    weights = {_name(entry): _weight(entry) for entry in accept.split(",")}

    def liked(name: str) -> float:
        """Return a media type's weight in the `Accept` header, or 0 if no pattern matches."""
        kind = name.partition("/")[0]
        return next((weights[pattern] for pattern in (name, f"{kind}/*", "*/*", "*") if pattern in weights), 0.0)

    best = max(RESPONSE_TYPES, key=liked)
    return best if liked(best) else ""


def _name(text: str) -> str:
    """Return a media type in lower case, without its parameters."""
    return text.partition(";")[0].strip().lower()


def _weight(text: str) -> float:
    """Return the `q` value of an entry in an `Accept` header, or 1 if it has none."""
    for parameter in text.split(";")[1:]:
        name, _, value = parameter.partition("=")
        if name.strip().lower() == "q":
            try:
                return float(value)
            except ValueError:
                break
    return 1.0
