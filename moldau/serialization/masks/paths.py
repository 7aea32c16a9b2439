"""Makes masking rules match a field even if it was renamed or is wrapped in an envelope.

SQL and the console's pages both mask through this module, so that neither shows what the other hides.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Container, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from http import HTTPStatus
from typing import Any

import msgspec

from moldau.core.protocol.event_records import RECEIPT_PREFIX
from moldau.serialization.changes.snapshot_marks import RENAMES_HEADER
from moldau.serialization.changes.wrappers import is_envelope, is_wrapped
from moldau.serialization.registry_client import RegistryClient, RegistryRejected
from moldau.serialization.schema_decoder import parse_registered
from moldau.serialization.schemas import ParsedSchema
from moldau.serialization.schemas.avro.codec import is_unambiguous
from moldau.serialization.schemas.avro.types import AvroArray, AvroMap, AvroRecord, AvroType, AvroUnion

# An event store repeats keys and fields in three places: its internal records, two event headers, and the envelope for
# personal data. Masking rules do not name these places, but they must be masked too.
STORE_PREFIXES = (RECEIPT_PREFIX, "moldau.forgotten.")
STREAM_HEADERS = ("moldau.metadata", "moldau.expect")
PERSONAL_ENVELOPE = "moldau.personal"

_Synonyms = Mapping[str, frozenset[str]]
_RENAMES = msgspec.json.Decoder(list[tuple[str, str | None, Any]])


class FieldPaths:
    """Collects a field's alternative names from its schemas. Masking rules must match these names too.

    `synonyms` maps each name of a renamed field or record to the set of all names that it has had. `branches` holds the
    type names that appear as wrappers in the JSON form of Avro unions, as in {TYPE_NAME: VALUE}. `check` is called
    between registry requests, and may raise to cancel them.
    """

    def __init__(self, subject: str = "", check: Callable[[], None] = lambda: None) -> None:
        self._subject = subject
        self._check = check
        self._added_versions: set[tuple[str, int]] = set()
        self.synonyms: dict[str, frozenset[str]] = {}
        self.branches: set[str] = set()
        self._by_number: dict[tuple[str, int], str] = {}

    def add_versions(self, registry: RegistryClient, schema: ParsedSchema, schema_id: int, topics: str) -> None:
        """Collect the field names from a schema and its other versions.

        If this raises, masking would be incomplete, so the schema's records must not be shown.
        """
        if schema.kind == "JSON":
            return
        self._add(schema)
        subjects = {self._subject}
        with _unless_invisible():
            uses = registry.uses(schema_id, deleted=True, topic=topics) if schema_id >= 0 else []
            subjects.update(subject for subject, _ in uses)
        self.add_subjects(registry, subjects)

    def add_subjects(self, registry: RegistryClient, subjects: Iterable[str]) -> None:
        """Collect the field names from all versions of the subjects. Skip missing or forbidden subjects."""
        for subject in sorted(subjects):
            with _unless_invisible():
                for version in registry.versions(subject, deleted=True):
                    if (subject, version) not in self._added_versions:
                        self._check()
                        self._add(parse_registered(registry, registry.version(subject, version, deleted=True)))
                        self._added_versions.add((subject, version))

    def _add(self, schema: Any) -> None:
        """Collect the alternative field names of an Avro or Protobuf ParsedSchema."""
        if schema.kind == "AVRO":
            self._add_avro(schema.type, set())
        elif schema.kind == "PROTOBUF" and schema.name:
            file = schema.linked.pool.FindMessageTypeByName(schema.name).file
            self._add_messages(file.message_types_by_name.values(), set())

    def _add_avro(self, kind: AvroType, seen: set[AvroType]) -> None:
        """Collect the aliases and union branch names of an Avro type, recursively."""
        match kind:
            case AvroArray(items=inner) | AvroMap(values=inner):
                self._add_avro(inner, seen)
            case AvroUnion():
                for branch in kind.branches:
                    if isinstance(branch, AvroRecord | AvroArray | AvroMap) and not is_unambiguous(kind):
                        self.branches.add(branch.label)
                    self._add_avro(branch, seen)
            case AvroRecord() if kind not in seen:
                seen.add(kind)
                _join(self.synonyms, {name.short for name in (kind.name, *kind.aliases)})
                for field in kind.fields:
                    _join(self.synonyms, {field.name, *field.aliases})
                    self._add_avro(field.type, seen)

    def _add_messages(self, messages: Iterable[Any], seen: set[str]) -> None:
        """Record Protobuf field names as synonyms if they have the same number in the same message."""
        for message in messages:
            if message is not None and message.full_name not in seen:
                seen.add(message.full_name)
                for field in message.fields:
                    first_name = self._by_number.setdefault((message.full_name, field.number), field.name)
                    _join(self.synonyms, {field.name, first_name})
                self._add_messages([*message.nested_types, *(field.message_type for field in message.fields)], seen)


def with_renames(synonyms: _Synonyms, headers: Iterable[tuple[str, bytes | None]]) -> _Synonyms:
    """Return the synonyms, extended by the column renames that a capture connector reports in the headers."""
    for header in {value for name, value in headers if name == RENAMES_HEADER and value}:
        synonyms = dict(synonyms)
        with suppress(ValueError, RecursionError):
            for old, new, _ in _RENAMES.decode(header):
                _join(synonyms, {old, new or old})
    return synonyms


def _join(synonyms: dict[str, frozenset[str]], names: set[str]) -> None:
    """Merge these names and their known synonyms into one group of synonyms."""
    if len(names) > 1:
        joined = frozenset(names.union(*(synonyms.get(name, ()) for name in names)))
        synonyms.update(dict.fromkeys(joined, joined))


@contextmanager
def _unless_invisible() -> Iterator[None]:
    """Suppress the registry's responses 403 and 404."""
    try:
        yield
    except RegistryRejected as error:
        if error.status not in (HTTPStatus.FORBIDDEN, HTTPStatus.NOT_FOUND):
            raise


def masked_by_all_paths(value: Any, mask: Callable[[Any], Any], type_names: Collection[str] = ()) -> Any:
    """Apply `mask` to a value both with and without its wrappers, so that rules match either path.

    Wrappers are envelopes and objects of the form {TYPE_NAME: VALUE}. `type_names` has the names of Protobuf messages
    or of Avro union branches.
    """
    if value is None:
        return None
    if type_names:
        value = _rewrapped(masked_by_all_paths(_unwrapped(value, type_names), mask), value, type_names)
    # Mask the inner rows first. Masking the whole value could hide the fields by which the envelope is recognized.
    rows: tuple[str, ...] = ()
    if is_wrapped(value):
        rows = ("payload",)
    elif is_envelope(value):
        rows = ("before", "after")
    if rows:
        value = value | {name: masked_by_all_paths(value[name], mask) for name in rows if name in value}
    return mask(value)


def _unwrapped(value: Any, type_names: Container[str]) -> Any:
    """Return a copy of a value with each wrapper {TYPE_NAME: INNER} replaced by INNER."""
    if name := _wrapper(value, type_names):
        return _unwrapped(value[name], type_names)
    if type(value) is dict:
        return {field: _unwrapped(inner, type_names) for field, inner in value.items()}
    return [_unwrapped(item, type_names) for item in value] if type(value) is list else value


def _rewrapped(masked: Any, original: Any, type_names: Container[str]) -> Any:
    """Restore the type-name wrappers of `original` in `masked`, except where the mask replaced a value."""
    if type(masked) in (dict, list) and (name := _wrapper(original, type_names)):
        return {name: _rewrapped(masked, original[name], type_names)}
    if type(masked) is type(original) is dict:
        return {field: _rewrapped(inner, original.get(field), type_names) for field, inner in masked.items()}
    if type(masked) is type(original) is list:
        return [_rewrapped(item, before, type_names) for item, before in zip(masked, original, strict=True)]
    return masked


def _wrapper(value: Any, type_names: Container[str]) -> str:
    """Return the type name if the value has the form {TYPE_NAME: dict or list}, or else ""."""
    if type(value) is not dict or len(value) != 1:
        return ""
    [(name, inner)] = value.items()
    return str(name) if name in type_names and type(inner) in (dict, list) else ""
