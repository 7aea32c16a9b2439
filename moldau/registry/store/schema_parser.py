"""Parses schemas, resolves their references against the registry's state, and caches the results."""

from __future__ import annotations

from collections.abc import Sequence
from functools import lru_cache

from moldau.core.protocol.stored import subjects
from moldau.registry.errors import invalid_schema
from moldau.registry.store.state import RegistryState, SchemaVersion
from moldau.serialization.registry_client import SchemaReference
from moldau.serialization.schemas import SCHEMA_TYPES, ParsedSchema, ReferencedText, parse
from moldau.serialization.schemas.errors import SchemaError

CACHE_MAX = 1000
DEPTH_MAX = 100  # the longest allowed chain of schema references
REFERENCES_MAX = 1000


class SchemaParser:
    """Parses and caches schemas, resolving their references in a registry state. It is thread-safe."""

    def __init__(self, state: RegistryState) -> None:
        self._state = state
        self._parse = lru_cache(CACHE_MAX)(parse)

    def for_state(self, state: RegistryState) -> SchemaParser:
        """Return a parser for another registry state. Both parsers share one cache.

        Sharing gives all tenants one memory limit. It is safe because the cache is keyed by complete schema texts.
        """
        parser = SchemaParser(state)
        parser._parse = self._parse
        return parser

    def parse(
        self, subject: str, kind: str, text: str, references: Sequence[SchemaReference] = (), *, strict: bool = True
    ) -> ParsedSchema:
        """Parse a schema, resolving its references in the context of `subject`.

        Raise RegistryError if it is invalid. `strict` adds the checks for new schemas.
        """
        if kind not in SCHEMA_TYPES:
            raise invalid_schema(f"{kind!r} is not a schema type; use AVRO, JSON or PROTOBUF")
        resolved = tuple(self._resolved(subject, references))
        try:
            return self._parse(kind, text, resolved, strict=strict)
        except SchemaError as error:
            raise invalid_schema(error) from None
        except RecursionError:
            raise invalid_schema("it is nested too deeply") from None

    def of(self, version: SchemaVersion) -> ParsedSchema:
        """Parse the schema of a stored version."""
        return self.parse(version.subject, version.kind, version.text, version.references, strict=False)

    def referred(self, subject: str, reference: SchemaReference, *, deleted: bool = True) -> SchemaVersion:
        """Return the version that a reference points to, or raise RegistryError. Version -1 means the latest.

        `deleted` includes soft-deleted versions, which stored schemas may still need.
        """
        name = subjects.qualify(reference.subject, subject)
        state = self._state
        version = state.latest(name) if reference.version == -1 else state.version(name, reference.version)
        if version is None or (version.is_deleted and not deleted):
            number = "latest" if reference.version == -1 else reference.version
            raise invalid_schema(f"it refers to version {number} of subject '{name}', which does not exist")
        return version

    def _resolved(self, subject: str, references: Sequence[SchemaReference]) -> list[ReferencedText]:
        """Return the texts of all directly and indirectly referenced schemas, dependencies first."""
        texts: dict[str, ReferencedText] = {}
        seen: set[tuple[str, str, int]] = set()

        def follow(parent: str, wanted: Sequence[SchemaReference], depth: int) -> None:
            if depth > DEPTH_MAX or len(seen) > REFERENCES_MAX:
                raise invalid_schema("it refers to too many other schemas")
            for reference in wanted:
                version = self.referred(parent, reference)
                if (place := (reference.name, *version.place)) in seen:
                    continue
                seen.add(place)
                follow(version.subject, version.references, depth + 1)
                known = texts.setdefault(reference.name, ReferencedText(reference.name, version.text))
                if known.text != version.text:
                    raise invalid_schema(f"it refers to two different schemas by the name '{reference.name}'")

        follow(subject, references, 0)
        return list(texts.values())
