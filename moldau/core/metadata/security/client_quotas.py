"""Stores, alters and filters client quotas in the metadata. The broker enforces them.

An entity is a set of (type, name); the name None is the default for that type. The checks, their order and the messages
are Kafka's.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from ipaddress import ip_address
from typing import Any, NamedTuple

from moldau.core.base.errors import ErrorCode, Refusal, invalid_request
from moldau.core.metadata.decision import Decision, MetadataRecord, combine
from moldau.core.metadata.image.metadata_delta import MetadataDelta
from moldau.core.metadata.image.metadata_image import MetadataImage, QuotaEntity
from moldau.core.protocol.stored.metadata import ClientQuotaRecord, EntityData

USER = "user"
CLIENT_ID = "client-id"
IP = "ip"
_ORDER = (CLIENT_ID, USER, IP)  # the order of an entity's parts in responses

PRODUCE = "producer_byte_rate"
FETCH = "consumer_byte_rate"
REQUEST = "request_percentage"
MUTATION = "controller_mutation_rate"
CONNECTION = "connection_creation_rate"

# The valid keys per entity type. Integer quotas have (type name, maximum).
_CLIENT_KEYS: dict[str, tuple[str, int] | None] = {
    PRODUCE: ("a LONG", 2**63 - 1),
    FETCH: ("a LONG", 2**63 - 1),
    REQUEST: None,
    MUTATION: None,
}
_IP_KEYS: dict[str, tuple[str, int] | None] = {CONNECTION: ("an INT", 2**31 - 1)}

FRACTION = 1e-6  # the tolerance for integer quotas

_LOCALHOST = "localhost"

EXACT, DEFAULT, SPECIFIED = range(3)
_MATCH_NAMES = {EXACT: "MATCH_TYPE_EXACT", DEFAULT: "MATCH_TYPE_DEFAULT", SPECIFIED: "MATCH_TYPE_SPECIFIED"}


def parts_of(entity: QuotaEntity) -> list[tuple[str, str | None]]:
    """Return the (type, name) parts of a quota entity in Kafka's order, with unknown types last."""
    return sorted(entity, key=lambda part: (_ORDER.index(part[0]) if part[0] in _ORDER else len(_ORDER), part[0]))


class QuotaAlteration(NamedTuple):
    """The quota changes for one entity, by key. A value of None removes the quota."""

    entity: Sequence[tuple[str, str | None]]
    changes: Mapping[str, float | None]


class QuotaFilter(NamedTuple):
    """Selects quota entities for DescribeClientQuotas.

    `exact` holds the required name by entity type, where None is the default entity. `any` holds the types that match
    with any name.
    """

    exact: Mapping[str, str | None]
    any: frozenset[str]
    strict: bool

    def matches(self, entity: QuotaEntity) -> bool:
        """Return whether a quota entity passes this DescribeClientQuotas filter."""
        if self.strict and len(entity) != len(self.exact) + len(self.any):
            return False
        return entity.issuperset(self.exact.items()) and self.any.issubset(kind for kind, _ in entity)


def quota_filter(components: Sequence[tuple[str, int, str | None]], *, strict: bool) -> QuotaFilter | Refusal:
    """Build a filter from (entity type, match type, name) components."""
    exact: dict[str, str | None] = {}
    typed: set[str] = set()
    for kind, match_type, name in components:
        if not kind:
            return invalid_request("Invalid empty entity type.")
        if kind in exact or kind in typed:
            return invalid_request(f"Entity type {kind} cannot appear more than once in the filter.")
        if kind not in (USER, CLIENT_ID, IP):
            return Refusal(ErrorCode.UNSUPPORTED_VERSION, f"Unsupported entity type {kind}")
        if match_type not in _MATCH_NAMES:
            return invalid_request(f"Unknown match type {match_type}")
        if match_type == EXACT and name is None:
            return invalid_request("Request specified MATCH_TYPE_EXACT, but set match string to null.")
        if match_type != EXACT and name is not None:
            return invalid_request(f"Request specified {_MATCH_NAMES[match_type]}, but also specified a match string.")
        if match_type == SPECIFIED:
            typed.add(kind)
        else:
            exact[kind] = name
    kinds = exact.keys() | typed
    if IP in kinds and len(kinds) > 1:
        return invalid_request(
            "Invalid entity filter component combination. "
            "IP filter component should not be used with user or clientId filter component."
        )
    return QuotaFilter(exact, frozenset(typed), strict)


def decide_quotas(image: MetadataImage, alterations: Sequence[QuotaAlteration]) -> Decision[list[Refusal | None]]:
    """Set and remove quotas, with one result per entity. Rejecting one entity does not affect the others."""
    return combine([_decide(image, alteration) for alteration in alterations])


def _decide(image: MetadataImage, alteration: QuotaAlteration) -> list[MetadataRecord] | Refusal:
    """Validate the quota changes of one entity, and return their records or an error."""
    keys = _keys_of(alteration.entity)
    if isinstance(keys, Refusal):
        return keys
    current = image.quotas.get(frozenset(alteration.entity), {})
    parts = [EntityData(kind, name) for kind, name in alteration.entity]
    records: list[MetadataRecord] = []
    for key, value in alteration.changes.items():
        if value is None:
            if key in current:
                records.append(ClientQuotaRecord(parts, key, 0.0, remove=True))
            continue
        problem = _value_problem(keys, key, value)
        if problem is not None:
            return invalid_request(problem)
        if current.get(key) != value:
            records.append(ClientQuotaRecord(parts, key, value, remove=False))
    return records


def _keys_of(entity: Sequence[tuple[str, str | None]]) -> dict[str, tuple[str, int] | None] | Refusal:
    """Return the quota keys that an entity may have, or an error if the entity is invalid."""
    if not entity:
        return invalid_request("Invalid empty client quota entity")
    for kind, name in entity:
        if kind not in (USER, CLIENT_ID, IP):
            return invalid_request(f"Unhandled client quota entity type: {kind}")
        if name == "":
            return invalid_request(f"Empty {kind} not supported")
    names = dict(entity)
    if IP not in names:
        return _CLIENT_KEYS
    if len(names) > 1:
        return invalid_request(
            "Invalid quota entity combination, IP entity shouldnot be combined with User or ClientId"
        )
    host = names[IP]
    if host is not None and not is_host(host):
        return invalid_request(f"{host} is not a valid IP or resolvable host.")
    return _IP_KEYS


def is_host(text: str) -> bool:
    """Return whether the text is an IP address or `localhost`, and so needs no DNS lookup."""
    try:
        ip_address(text)
    except ValueError:
        return text == _LOCALHOST
    return True


def address_of(host: str) -> str:
    """Return a host's IP address in the form that connections report.

    Kafka may have stored a host name instead. Only `localhost` is resolved; other names are returned unchanged.
    """
    try:
        return str(ip_address(host))
    except ValueError:
        return "127.0.0.1" if host == _LOCALHOST else host


def _value_problem(keys: Mapping[str, tuple[str, int] | None], key: str, value: float) -> str | None:
    if key not in keys:
        return f"Invalid configuration key {key}"
    if value <= 0:
        return f"Quota {key} must be greater than 0"
    whole = keys[key]
    if whole is None:
        return None
    if value > whole[1]:
        return f"Proposed value for {key} is too large for {whole[0]}."
    return f"{key} cannot be a fractional value." if value % 1.0 > FRACTION else None


def _replay(draft: MetadataDelta, record: ClientQuotaRecord) -> None:
    entity = frozenset((part.entity_type, part.entity_name) for part in record.entity)
    quotas = dict(draft.quotas.get(entity) or {})
    if record.remove:
        quotas.pop(record.key, None)
    else:
        quotas[record.key] = record.value
    draft.quotas.set_or_discard(entity, quotas)


REPLAY: dict[type, Callable[[MetadataDelta, Any], None]] = {ClientQuotaRecord: _replay}


def dump(image: MetadataImage) -> Iterator[MetadataRecord]:
    """Yield the records that recreate all client quotas in a snapshot."""
    for entity, quotas in image.quotas.items():
        parts = [EntityData(kind, name) for kind, name in sorted(entity)]
        for key, value in quotas.items():
            yield ClientQuotaRecord(parts, key, value, remove=False)
