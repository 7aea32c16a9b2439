"""Parses schemas, resolves their references against the registry's state, and caches the results."""

from __future__ import annotations

from collections.abc import Sequence
from functools import lru_cache

from moldau.registry import subjects
from moldau.registry.errors import invalid_schema
from moldau.registry.store.state import RegistryState, SchemaVersion
from moldau.serialization.registry_client import SchemaReference
from moldau.serialization.schemas import SCHEMA_TYPES, ParsedSchema, ReferencedText, parse
from moldau.serialization.schemas.errors import SchemaError

CACHE_MAX = 1000
DEPTH_MAX = 100  # of transitive references
REFERENCES_MAX = 1000


class SchemaParser:
    """Thread-safe."""

    def __init__(self, state: RegistryState) -> None:
        self._state = state
        self._parse = lru_cache(CACHE_MAX)(parse)

    def for_state(self, state: RegistryState) -> SchemaParser:
        """A parser for another state. It shares the cache, whose keys are whole texts: one bound for all tenants."""
        parser = SchemaParser(state)
        parser._parse = self._parse
        return parser

    def parse(
        self, subject: str, kind: str, text: str, references: Sequence[SchemaReference] = (), *, strict: bool = True
    ) -> ParsedSchema:
        """References are resolved in the context of `subject`. `strict` is that of `parse`. Raises RegistryError."""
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
        return self.parse(version.subject, version.kind, version.text, version.references, strict=False)

    def referred(self, subject: str, reference: SchemaReference, *, deleted: bool = True) -> SchemaVersion:
        """The version that a reference points to; -1 means the latest. Raises RegistryError.

        `deleted` includes soft-deleted versions, which stored schemas may still need.
        """
        name = subjects.qualify(reference.subject, subject)
        state = self._state
        found = state.latest(name) if reference.version == -1 else state.version(name, reference.version)
        if found is None or (found.is_deleted and not deleted):
            number = "latest" if reference.version == -1 else reference.version
            raise invalid_schema(f"it refers to version {number} of subject '{name}', which does not exist")
        return found

    def _resolved(self, subject: str, references: Sequence[SchemaReference]) -> list[ReferencedText]:
        """All referenced schemas, dependencies first."""
        found: dict[str, ReferencedText] = {}
        seen: set[tuple[str, str, int]] = set()

        def follow(parent: str, wanted: Sequence[SchemaReference], depth: int) -> None:
            if depth > DEPTH_MAX or len(seen) > REFERENCES_MAX:
                raise invalid_schema("it needs too many other schemas")
            for each in wanted:
                version = self.referred(parent, each)
                if (place := (each.name, *version.place)) in seen:
                    continue
                seen.add(place)
                follow(version.subject, version.references, depth + 1)
                known = found.setdefault(each.name, ReferencedText(each.name, version.text))
                if known.text != version.text:
                    raise invalid_schema(f"it refers to two different schemas by the name '{each.name}'")

        follow(subject, references, 0)
        return list(found.values())
