r"""The command line and the console show keys and values with a schema as JSON.

| Type | JSON |
|---|---|
| Avro `bytes`, `fixed` | a string with one character from `\u0000` to `\u00ff` for each byte |
| Avro `decimal` | `"12.50"` |
| Avro `date`, `time-*`, `timestamp-*` | `"2024-01-31"`, `"12:30:00.000"`, `"2024-01-31T12:30:00.000Z"` |
| Avro unions | the value; `{"long": 5}` if the branch would be ambiguous |
| Protobuf | Protobuf's JSON mapping with the field names of the schema; 64-bit numbers are numbers |
| Protobuf messages other than the first in the file | `{"shop.Refund": {...}}` |
| NaN and infinities | `"NaN"`, `"Infinity"`, `"-Infinity"` |
| Protobuf `Any` of a type that the schema does not have | `{"@type": "...", "@bytes": "<Base64>"}` |
| Protobuf fields that the schema does not have | `"@unknown_fields": {"7": [42]}`, by field number; bytes as Base64 |
| JSON numbers | all digits are kept, even beyond the range of a double (`1e999`) |

`@bytes` and `@unknown_fields` cannot be encoded again. If decoding would lose data, the record is shown undecoded, with
the reason. This applies to Avro with trailing bytes or invalid UTF-8, and to JSON objects with duplicate keys.

Implementation:
The schema id precedes the data, or is in a record header.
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

SCHEMAS_MAX = 1000  # in the cache
RETRY_S = 5.0  # before an unreachable registry is tried again
UNKNOWN_S = 60.0  # before an unknown id is looked up again
REFERENCES_MAX = 1000  # of one schema, including transitive ones


class DecodedValue(NamedTuple):
    """`problem` says why there is no value: the registry is unreachable, the schema unknown, or the data invalid."""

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
    """Decodes with the schemas of one registry, which it caches. Thread-safe."""

    def __init__(self, client: RegistryClient, now_s: Callable[[], float] = time.monotonic) -> None:
        self._client = client
        self._now_s = now_s
        self._schemas: OrderedDict[tuple[int | str, str], _LoadedSchema | _FailedLookup] = OrderedDict()
        self._lock = threading.Lock()
        self._outage: _FailedLookup | None = None

    def forget(self, topic: str) -> None:
        """Drop the schemas of a topic whose name now means another topic, which may be another tenant's."""
        with self._lock:
            for key in [key for key in self._schemas if topic in key[1].split(TOPIC_SEPARATOR)]:
                del self._schemas[key]

    def decode(
        self, data: bytes | None, headers: Headers | None = None, *, is_key: bool = False, topic: str = ""
    ) -> DecodedValue | None:
        """None if `data` has no schema id. Never raises: see `DecodedValue.problem`.

        Pass the record's `topic` if it is known: an id may mean another schema in another tenant's topic.
        """
        found = None if data is None else frame(data, headers, is_key=is_key)
        if found is None:
            return None
        schema = self._schema(found.schema, schema_topics(topic, headers, data, is_key))
        if isinstance(schema, _FailedLookup):
            return DecodedValue(None, found.schema, "", schema.problem)
        parsed, warning = schema
        try:
            return DecodedValue(parsed.decode(found.payload), found.schema, parsed.kind, warning=warning)
        except (ValueError, MoldauError) as error:  # SchemaError is a ValueError
            return DecodedValue(
                None, found.schema, parsed.kind, f"the data does not fit schema {found.schema}: {error}"
            )

    def _schema(self, name: int | str, topic: str) -> _LoadedSchema | _FailedLookup:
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
    """All schemas that `schema` references, dependencies first. Raises what the client raises."""
    found: dict[str, ReferencedText] = {}
    asked: set[SchemaReference] = set()

    def follow(references: Iterable[SchemaReference]) -> None:
        for each in references:
            if each in asked:
                continue
            if len(asked) >= REFERENCES_MAX:
                raise SchemaError(f"it needs more than {REFERENCES_MAX} other schemas")
            asked.add(each)
            # A soft-deleted version still describes the data written with it.
            other = client.version(each.subject, each.version, deleted=True)
            follow(other.references)
            found.setdefault(each.name, ReferencedText(each.name, other.text))

    follow(schema.references)
    return list(found.values())


def fetch_schema(client: RegistryClient, name: int | str, topic: str) -> RegisteredSchema:
    """Fetch the schema that a record of `topic` names by its id or GUID."""
    return client.schema(name, topic=topic) if isinstance(name, int) else client.schema_by_guid(name, topic=topic)


def parse_registered(client: RegistryClient, schema: RegisteredSchema) -> ParsedSchema:
    """Fetch the references of a schema from the registry, and parse it without the checks for new schemas."""
    return parse(schema.kind, schema.text, fetch_references(client, schema), strict=False)
