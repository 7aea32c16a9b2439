r"""Decodes keys and values with registry schemas into JSON, for the command line and the console.

The schema id precedes the data, or is in a record header. If decoding fails or would lose data, the decoder reports a
problem, so that the caller can show the record undecoded.
"""

from __future__ import annotations

import logging
import threading
import time
from collections import OrderedDict
from collections.abc import Callable, Iterable
from typing import Any, NamedTuple

from moldau.core.base.errors import MoldauError
from moldau.serialization.registry_client import (
    RegisteredSchema,
    RegistryClient,
    RegistryRejected,
    RegistryUnreachable,
    SchemaReference,
)
from moldau.serialization.schemas import ParsedSchema, ReferencedText, parse
from moldau.serialization.schemas.errors import SchemaError
from moldau.serialization.wire_format import TOPIC_SEPARATOR, Headers, frame, schema_topics

logger = logging.getLogger("moldau.registry")

SCHEMAS_MAX = 1000  # the maximum number of cached schemas
RETRY_S = 5.0  # the delay before an unreachable registry is tried again
UNKNOWN_S = 60.0  # the delay before an unknown id is looked up again
REFERENCES_MAX = 1000  # the maximum number of direct and indirect references of one schema


class DecodedValue(NamedTuple):
    """The result of decoding a key or value with its schema. If decoding failed, `problem` says why."""

    value: Any
    schema_id: int | str
    kind: str  # AVRO, JSON or PROTOBUF; empty where the schema is unknown
    problem: str = ""
    warning: str = ""  # why the value may be wrong


class _LoadedSchema(NamedTuple):
    parsed: ParsedSchema
    warning: str


class _FailedLookup(NamedTuple):
    """A failed schema lookup, cached until `until_s`."""

    problem: str
    until_s: float


class SchemaDecoder:
    """A thread-safe decoder of keys and values that caches the schemas of one registry."""

    def __init__(self, client: RegistryClient, now_s: Callable[[], float] = time.monotonic) -> None:
        self._client = client
        self._now_s = now_s
        self._schemas: OrderedDict[tuple[int | str, str], _LoadedSchema | _FailedLookup] = OrderedDict()
        self._lock = threading.Lock()
        self._outage: _FailedLookup | None = None

    def forget(self, topic: str) -> None:
        """Drop a topic's cached schemas. Call this when its name starts to refer to a different topic."""
        with self._lock:
            for key in [key for key in self._schemas if topic in key[1].split(TOPIC_SEPARATOR)]:
                del self._schemas[key]

    def decode(
        self, data: bytes | None, headers: Headers | None = None, *, is_key: bool = False, topic: str = ""
    ) -> DecodedValue | None:
        """Decode a key or value as JSON, or return None if it has no schema id.

        Failures are reported in `DecodedValue.problem`, and never raised.

        Pass the record's `topic` if it is known: an id may mean another schema in another tenant's topic.
        """
        framed = None if data is None else frame(data, headers, is_key=is_key)
        if framed is None:
            return None
        schema = self._schema(framed.schema, schema_topics(topic, headers, data, is_key))
        if isinstance(schema, _FailedLookup):
            return DecodedValue(None, framed.schema, "", schema.problem)
        parsed, warning = schema
        try:
            return DecodedValue(parsed.decode(framed.payload), framed.schema, parsed.kind, warning=warning)
        except (ValueError, MoldauError) as error:  # SchemaError is a ValueError
            return DecodedValue(
                None, framed.schema, parsed.kind, f"the data does not fit schema {framed.schema}: {error}"
            )

    def _schema(self, name: int | str, topic: str) -> _LoadedSchema | _FailedLookup:
        """Return a schema or a recent failure from the cache, or else load the schema and cache it."""
        key = name, topic
        with self._lock:
            known = self._schemas.get(key)
            if known is not None and not (isinstance(known, _FailedLookup) and known.until_s <= self._now_s()):
                self._schemas.move_to_end(key)
                return known
            if self._outage is not None and self._outage.until_s > self._now_s():
                return self._outage
        loaded = self._load(name, topic)
        with self._lock:
            if loaded is not self._outage:
                self._schemas[key] = loaded
                self._schemas.move_to_end(key)
                if len(self._schemas) > SCHEMAS_MAX:
                    self._schemas.popitem(last=False)
        return loaded

    def _load(self, name: int | str, topic: str) -> _LoadedSchema | _FailedLookup:
        """Fetch and parse a schema. On failure, return the problem and the time at which to retry."""
        try:
            registered = fetch_schema(self._client, name, topic)
            schema = parse_registered(self._client, registered)
        except RegistryUnreachable as error:
            with self._lock:
                if self._outage is None:  # log once per outage
                    logger.warning("records are shown without their schemas: %s", error)
                self._outage = _FailedLookup(str(error), self._now_s() + RETRY_S)
                return self._outage
        except RegistryRejected as error:
            return _FailedLookup(f"schema {name}: {error}", self._now_s() + UNKNOWN_S)
        except (ValueError, MoldauError) as error:
            return _FailedLookup(f"schema {name} cannot be read: {error}", self._now_s() + UNKNOWN_S)
        with self._lock:
            self._outage = None
        return _LoadedSchema(schema, registered.fields.get("warning", ""))


def fetch_references(client: RegistryClient, schema: RegisteredSchema) -> list[ReferencedText]:
    """Fetch all schemas that `schema` references, directly or indirectly, with dependencies first.

    Raise SchemaError if there are too many. The client's errors are passed on.
    """
    texts: dict[str, ReferencedText] = {}
    asked: set[SchemaReference] = set()

    def follow(references: Iterable[SchemaReference]) -> None:
        for reference in references:
            if reference in asked:
                continue
            if len(asked) >= REFERENCES_MAX:
                raise SchemaError(f"it needs more than {REFERENCES_MAX} other schemas")
            asked.add(reference)
            # A soft-deleted version still describes the data written with it.
            other = client.version(reference.subject, reference.version, deleted=True)
            follow(other.references)
            texts.setdefault(reference.name, ReferencedText(reference.name, other.text))

    follow(schema.references)
    return list(texts.values())


def fetch_schema(client: RegistryClient, name: int | str, topic: str) -> RegisteredSchema:
    """Fetch the schema that a record of `topic` names by its id or GUID."""
    return client.schema(name, topic=topic) if isinstance(name, int) else client.schema_by_guid(name, topic=topic)


def parse_registered(client: RegistryClient, schema: RegisteredSchema) -> ParsedSchema:
    """Fetch the references of a schema from the registry, and parse it without the checks for new schemas."""
    return parse(schema.kind, schema.text, fetch_references(client, schema), strict=False)
