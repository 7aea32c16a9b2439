"""Translates a tenant's records to and from their stored form in `_schemas`. It does no I/O.

In the stored form, each name is moved into a schema context that identifies the tenant. For the tenant `red`:

    orders-value           :.__tenant.red.ID:orders-value
    :.lab:orders-value     :.__tenant.red.ID.lab:orders-value
    its global settings    :.__tenant.red.ID:
    its largest ids        a NOOP record with the subject :.__tenant.red.ID:

ID is the tenant's id, so a later tenant with the same name starts empty. In a mirrored topic, ID is the tenant's id in
the source cluster. That id is kept in the tenant setting `schemas.id`.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Callable
from typing import Any, NamedTuple

from moldau.core.protocol.stored import subjects
from moldau.core.protocol.stored.schemas import SchemasRecord, encode, parse_value
from moldau.core.protocol.stored.subjects import DEFAULT_CONTEXT, TENANT_CONTEXT_PREFIX, QualifiedSubject
from moldau.serialization.wire_format import UNIQUE_IDS_FROM

MARK = TENANT_CONTEXT_PREFIX
RECORD_OVERHEAD = 512  # bytes that each record adds to a tenant's usage, besides its key and value
IDS_FROM = UNIQUE_IDS_FROM
IDS_UNTIL = 2_000_000_000

_MARK = MARK.encode()
_CONTEXT = re.compile(r"\.__tenant\.([a-z0-9-]+)\.([\w-]+)(\..+)?", re.ASCII | re.DOTALL)


class TenantKey(NamedTuple):
    name: str
    id: str

    @property
    def context(self) -> str:
        return f"{MARK}{self.name}.{self.id}"

    @property
    def id_base(self) -> int:
        """The number after which this tenant's schema ids begin.

        Each tenant's ids start at a pseudo-random number, so two tenants rarely use the same id. This matters when one
        tenant reads another's topic. Some deserializers send only the id and not the topic, so the id alone must
        identify the schema.
        """
        number = int.from_bytes(hashlib.sha256(self.id.encode()).digest()[:8], "big")
        return IDS_FROM + number % (IDS_UNTIL - IDS_FROM)


def size_of(record: SchemasRecord) -> int:
    """Return how many bytes a record counts against its tenant's limit."""
    return 0 if record.value is None else len(record.key) + len(record.value) + RECORD_OVERHEAD


def to_stored(tenant: TenantKey, record: SchemasRecord) -> SchemasRecord:
    """Convert a tenant's record to its stored form, by moving its names into the tenant's contexts."""

    def context(own: str) -> str:
        return tenant.context if own == DEFAULT_CONTEXT else tenant.context + own

    def subject(own: str | None) -> str:
        parsed = subjects.parse(own or "")
        return str(QualifiedSubject(context(parsed.context), parsed.name))

    return _renamed(record, context, subject)


def from_stored(key: bytes, value: bytes | None) -> tuple[TenantKey, SchemasRecord] | None:
    """Return the tenant that owns a stored record, and the record without the tenant's prefix in its names.

    Return None if the record belongs to no tenant.
    """
    if _MARK not in key:
        return None
    fields = parse_value(key)
    name = fields.get("context") or fields.get("subject")
    if not isinstance(name, str):
        return None
    match = _CONTEXT.fullmatch(name if "context" in fields else subjects.context_of(name))
    if match is None:
        return None
    tenant = TenantKey(match[1], match[2])

    def context(stored: str) -> str:
        return stored.removeprefix(tenant.context) or DEFAULT_CONTEXT

    def subject(stored: str | None) -> str | None:
        parsed = subjects.parse(stored or "")
        return str(QualifiedSubject(context(parsed.context), parsed.name)) or None

    return tenant, _renamed(SchemasRecord(key, value), context, subject)


def _renamed(
    record: SchemasRecord, context: Callable[[str], str], subject: Callable[[str | None], str | None]
) -> SchemasRecord:
    """Return the record with every context and subject name in it mapped through the two functions."""

    def target(name: Any) -> Any:
        """Rename the target of a reference or alias. A name without a context is relative, and stays unchanged."""
        if not isinstance(name, str) or (parsed := subjects.parse(name)).name == name:
            return name
        return f":{context(parsed.context)}:{parsed.name}"

    def named(fields: dict[str, Any]) -> dict[str, Any]:
        """Rename the context or subject in the fields of a key or value."""
        if isinstance(fields.get("context"), str):
            return {**fields, "context": context(fields["context"])}
        old = fields.pop("subject", None)
        name = subject(old if isinstance(old, str) else None)
        kind = {"keytype": fields["keytype"]} if "keytype" in fields else {}
        return {**kind, **({} if name is None else {"subject": name}), **fields}

    key = encode(named(parse_value(record.key)))
    if record.value is None:
        return SchemasRecord(key, None)
    value = named(parse_value(record.value))
    if isinstance(references := value.get("references"), list):
        value["references"] = [
            {**entry, "subject": target(entry.get("subject"))} if isinstance(entry, dict) else entry
            for entry in references
        ]
    if "alias" in value:
        value["alias"] = target(value["alias"])
    if isinstance(largest := value.get("largestIds"), dict):
        value["largestIds"] = {context(name): number for name, number in largest.items()}
    return SchemasRecord(key, encode(value))
