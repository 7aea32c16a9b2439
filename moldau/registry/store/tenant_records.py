"""A tenant's records in `_schemas`: the usual ones, in contexts below the tenant's own. Pure.

    orders-value           :.__tenant.red.ID:orders-value
    :.lab:orders-value     :.__tenant.red.ID.lab:orders-value
    its global settings    :.__tenant.red.ID:
    its largest ids        a NOOP record with the subject :.__tenant.red.ID:

ID is the tenant's id, so a later tenant with the same name starts empty.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Callable
from typing import Any, NamedTuple

from moldau.registry import subjects
from moldau.registry.store.records import SchemasRecord, encode, parse_value
from moldau.registry.subjects import DEFAULT_CONTEXT, QualifiedSubject
from moldau.serialization.wire_format import UNIQUE_IDS_FROM

MARK = ".__tenant."
RECORD_OVERHEAD = 512  # bytes that a record counts beyond its key and value
IDS_FROM, IDS_UNTIL = UNIQUE_IDS_FROM, 2_000_000_000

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
        """Its schema ids follow this number.

        Records carry only an id, and not every deserializer says which topic it read. With ranges that lie far apart,
        the id in a shared topic's record is not also one of the reader's own.
        """
        number = int.from_bytes(hashlib.sha256(self.id.encode()).digest()[:8], "big")
        return IDS_FROM + number % (IDS_UNTIL - IDS_FROM)


def size_of(record: SchemasRecord) -> int:
    """What a record counts against its tenant's limit."""
    return 0 if record.value is None else len(record.key) + len(record.value) + RECORD_OVERHEAD


def to_stored(tenant: TenantKey, record: SchemasRecord) -> SchemasRecord:
    """A record with the tenant's own names, as it is written."""

    def context(own: str) -> str:
        return tenant.context if own == DEFAULT_CONTEXT else tenant.context + own

    def subject(own: str | None) -> str:
        found = subjects.parse(own or "")
        return str(QualifiedSubject(context(found.context), found.name))

    return _renamed(record, context, subject)


def from_stored(key: bytes, value: bytes | None) -> tuple[TenantKey, SchemasRecord] | None:
    """The reverse of `to_stored`; None for a record that is not a tenant's."""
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
        found = subjects.parse(stored or "")
        return str(QualifiedSubject(context(found.context), found.name)) or None

    return tenant, _renamed(SchemasRecord(key, value), context, subject)


def _renamed(
    record: SchemasRecord, context: Callable[[str], str], subject: Callable[[str | None], str | None]
) -> SchemasRecord:
    def target(name: Any) -> Any:
        """Of a reference or an alias. Without a context it is relative, and stays as it is."""
        if not isinstance(name, str) or (found := subjects.parse(name)).name == name:
            return name
        return f":{context(found.context)}:{found.name}"

    def named(fields: dict[str, Any]) -> dict[str, Any]:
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
            {**each, "subject": target(each.get("subject"))} if isinstance(each, dict) else each for each in references
        ]
    if "alias" in value:
        value["alias"] = target(value["alias"])
    if isinstance(largest := value.get("largestIds"), dict):
        value["largestIds"] = {context(name): number for name, number in largest.items()}
    return SchemasRecord(key, encode(value))
