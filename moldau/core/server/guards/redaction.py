"""Removes names from responses if the client may not see them. This is a safety net after the ACL guards.

The schema marks the fields that hold names with an entity type. A name is hidden if the client may not see it and did
not send it in the request. Hidden names are removed from lists, and rows with a hidden name are removed entirely. An
error message that mentions a hidden topic is replaced by the name of its error code.

Responses to Produce and Fetch contain only names from the request, and are not checked.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping
from copy import copy
from dataclasses import dataclass
from typing import Any, NamedTuple

from msgspec import Struct
from msgspec.structs import astuple, force_setattr

from moldau.core.base.errors import ErrorCode, InvariantBroken
from moldau.core.base.pending import Pending
from moldau.core.protocol.api_spec import ApiSpec
from moldau.core.protocol.schema import cache_by_type, schema_of
from moldau.core.server.authorization.visibility import ENTITIES, NameVisibility, visibility_for
from moldau.core.server.dispatch.api_registry import FETCH, PRODUCE, Handler
from moldau.core.server.dispatch.context import RequestContext
from moldau.security.acl import AclResourceType

_TOPIC = re.compile(r"[A-Za-z0-9._-]+")
_CODE_OF_MESSAGE = {"error_message": "error_code", "acknowledge_error_message": "acknowledge_error_code"}


class NameFields(NamedTuple):
    """The fields of a message or struct that hold names or error messages."""

    own: tuple[tuple[str, AclResourceType], ...]  # fields that are names
    lists: tuple[tuple[str, AclResourceType], ...]  # fields that are lists of names
    inside: tuple[tuple[str, bool, NameFields], ...]  # nested structs, as (field, is a list, the struct's fields)
    messages: tuple[tuple[str, str], ...]  # pairs of an error message field and its error code field


@cache_by_type
def name_fields(message: type) -> NameFields | None:
    """Return the fields of a message type that hold names or error messages, or None if there are none."""
    singles: list[tuple[str, AclResourceType]] = []
    lists: list[tuple[str, AclResourceType]] = []
    inside: list[tuple[str, bool, NameFields]] = []
    fields = schema_of(message).fields
    for field in fields:
        item = field.item if field.item is not None else field
        if item.struct is not None:
            places = name_fields(item.struct)
            if places is not None:
                inside.append((field.name, field.item is not None, places))
            continue
        kind = ENTITIES.get(field.entity or item.entity or "brokerId")
        if kind is not None:
            (singles if field.item is None else lists).append((field.name, kind))
    messages = [(field.name, _CODE_OF_MESSAGE[field.name]) for field in fields if field.name in _CODE_OF_MESSAGE]
    if not (singles or lists or inside or messages):
        return None
    return NameFields(tuple(singles), tuple(lists), tuple(inside), tuple(messages))


def names_of(places: NameFields | None, part: Any) -> Iterator[tuple[AclResourceType, str]]:
    """Yield the resource type and name of every topic, group and transactional id in a message."""
    if places is None or part is None:
        return
    for field, kind in places.own:
        yield kind, getattr(part, field)
    for field, kind in places.lists:
        yield from ((kind, name) for name in getattr(part, field) or ())
    for field, many, inner in places.inside:
        for child in (getattr(part, field) or ()) if many else (getattr(part, field),):
            yield from names_of(inner, child)


@dataclass(slots=True, eq=False, repr=False)
class ResponseRedactor:
    """Removes the names that a client may not see from one response.

    Lists in the response may be shared with the server's state, so they are replaced and never modified.
    `find_requested` returns the names in the request, and `topics` holds the existing topics by name.

    An error message is never hidden because of a word that occurs in `request`. Otherwise a client could test whether a
    topic exists: it would make an error message repeat the name, and see whether that message is hidden.
    """

    visibility: NameVisibility
    find_requested: Callable[[], frozenset[tuple[AclResourceType, str]]]
    topics: Mapping[str, Any]
    request: Any = None
    _sent: set[str] | None = None
    _requested: frozenset[tuple[AclResourceType, str]] | None = None

    def redact(self, part: Any, places: NameFields) -> bool:
        """Remove hidden names from a response struct. Return False if the whole struct must be removed."""
        for field, kind in places.own:
            name = getattr(part, field)
            if name and not self._may_be_named(kind, name):
                return False
        for field, kind in places.lists:
            names = getattr(part, field)
            if names and not all(self._may_be_named(kind, name) for name in names):
                force_setattr(part, field, [name for name in names if self._may_be_named(kind, name)])
        for field, many, inner in places.inside:
            value = getattr(part, field)
            if not value:
                continue
            if not many:
                if not self.redact(value, inner):
                    force_setattr(part, field, None)
                continue
            left = [child for child in value if self.redact(child, inner)]
            if len(left) != len(value):
                force_setattr(part, field, left)
        for field, code in places.messages:
            text = getattr(part, field)
            if text and not self._text_allowed(text):
                setattr(part, field, ErrorCode(getattr(part, code)).name if hasattr(part, code) else None)
        return True

    def _may_be_named(self, kind: AclResourceType, name: str) -> bool:
        """Return whether the client may see this name or sent it in the request."""
        if self.visibility.sees(kind, name):
            return True
        if self._requested is None:
            self._requested = self.find_requested()
        return (kind, name) in self._requested

    def _text_allowed(self, text: str) -> bool:
        """Return whether an error message reveals no topic name that is hidden from the client."""
        words = words_of(text)
        hidden = {word for word in words if word in self.topics and not self._may_be_named(AclResourceType.TOPIC, word)}
        if hidden and self._sent is None:
            self._sent = words_of(self.request)
        return hidden.issubset(self._sent or ())


def words_of(request: Any) -> set[str]:
    """Return all words in a request's strings that could be topic names."""
    if isinstance(request, str):
        return {form for word in _TOPIC.findall(request) for form in (word, word.rstrip("."))}
    if isinstance(request, Struct):
        return set().union(*map(words_of, astuple(request)))
    if isinstance(request, list):
        return set().union(*map(words_of, request))
    return set()


class RedactedResponse(NamedTuple):
    """An encoded response that has already been redacted. The client may see all names in it."""

    encoded: bytes


def redact(ctx: RequestContext, request: Any, answer: Any) -> None:
    """Remove names from a response if the client may not see them.

    This runs before the response is encoded and cached.
    """
    visibility = visibility_for(ctx)
    places = name_fields(type(answer))
    if visibility is not None and places is not None:
        in_request = name_fields(type(request))
        ResponseRedactor(visibility, lambda: frozenset(names_of(in_request, request)), ctx.image.topics_by_name).redact(
            answer, places
        )


def with_redaction(api: ApiSpec, handler: Handler) -> Handler:
    """Wrap a handler so that its responses contain only names that the client may see."""
    places = name_fields(api.response)
    if places is None or api.key in (PRODUCE, FETCH):
        return handler
    in_request = name_fields(api.request)
    nested = in_request is not None and any(inner.inside for _, _, inner in in_request.inside)

    def redacting(ctx: RequestContext, request: Any, version: int) -> Any:
        # Guards replace lists in the request and its nested structs, so keep what the client sent.
        before = copy(request)
        sent_names = frozenset(names_of(in_request, request)) if nested else None

        def requested() -> frozenset[tuple[AclResourceType, str]]:
            return frozenset(names_of(in_request, before)) if sent_names is None else sent_names

        def redacted(answer: Any) -> Any:
            if type(answer) is RedactedResponse:
                return answer.encoded
            if type(answer) is bytes:
                raise InvariantBroken(f"a {api.name} response was encoded before it was redacted")
            visibility = visibility_for(ctx)
            if visibility is not None and type(answer) is api.response:
                ResponseRedactor(visibility, requested, ctx.image.topics_by_name, before).redact(answer, places)
            return answer

        answer = handler(ctx, request, version)
        if not isinstance(answer, Pending):
            return redacted(answer)
        result = answer.map(redacted)
        result.weight = answer.weight  # keep counting the memory of the records that a waiting ShareFetch holds
        return result

    return redacting
