"""Defines the settings of a tenant, which is stored and managed as a Kafka config resource.

id                    set by the controller
schemas.id            the id under which the registry stores its schemas, if a mirror has copied them
suspended             true or false
deleting              true once its deletion has begun; it is then suspended
admins                principals as the tenant sees them, one per line (a certificate's name contains commas)
external.logins       whether PLAIN users, OAuth tokens and certificates may log in; false by default if a deleted
                      tenant had the same name
max.partitions, ...   the limits in `LIMITS`
topic.min.KEY         bounds on a numeric topic setting; also `topic.max.KEY`
share.NAME            the stored name of another tenant's topic, which this tenant reads as NAME
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from moldau.core.base.errors import ErrorCode, Refusal
from moldau.security.tenants.tenant import Tenant, TenantLimits

# The ConfigResource.Type of tenants. It cannot collide with Apache Kafka's types, which are powers of two.
TENANT_RESOURCE = 127

# A feature whose level is 1 while tenants exist. Only the controller changes it.
TENANT_VERSION = "moldau.tenant.version"
# Lists the names of deleted tenants. It is an ordinary cluster-wide broker setting, so that Apache Kafka can still read
# the metadata.
DELETED_TENANTS = "moldau.deleted.tenants"

ID = "id"
SCHEMAS_ID = "schemas.id"
SUSPENDED = "suspended"
DELETING = "deleting"
ADMINS = "admins"
EXTERNAL_LOGINS = "external.logins"
TOPIC_MIN = "topic.min."
TOPIC_MAX = "topic.max."
SHARE = "share."
KEEP_DATA = "keep.data"  # not stored: an option of the request that deletes a tenant
USAGE = "usage."  # the prefix of the read-only usage figures that DescribeConfigs returns

# Maps each setting to its field in `TenantLimits`.
LIMITS = {
    "max.partitions": "partitions",
    "max.storage.bytes": "storage_bytes",
    "max.remote.storage.bytes": "remote_storage_bytes",
    "max.produce.bytes.per.second": "produce_bytes_per_second",
    "max.fetch.bytes.per.second": "fetch_bytes_per_second",
    "max.request.percentage": "request_percentage",
    "max.connections": "connections",
    "max.groups": "groups",
    "max.producer.ids": "producer_ids",
}


def tenant_from(name: str, settings: Mapping[str, str]) -> Tenant:
    """Build a Tenant from its stored settings, which the controller has validated. Unknown keys are ignored."""
    lowest = _below(settings, TOPIC_MIN)
    highest = _below(settings, TOPIC_MAX)
    bounds = {key: (_number(lowest.get(key)), _number(highest.get(key))) for key in lowest | highest}
    numbers: dict[str, Any] = {field: _number(settings.get(key)) for key, field in LIMITS.items()}
    return Tenant(
        name=name,
        id=settings.get(ID, ""),
        schemas_id=settings.get(SCHEMAS_ID, ""),
        suspended=settings.get(SUSPENDED) == "true",
        deleting=settings.get(DELETING) == "true",
        external_logins=settings.get(EXTERNAL_LOGINS) != "false",
        admins=frozenset(filter(None, settings.get(ADMINS, "").split("\n"))),
        limits=TenantLimits(topic_bounds=bounds, **numbers),
        shares=shares_in(settings),
    )


def shares_in(settings: Mapping[str, str]) -> dict[str, str]:
    """Return the topics shared with a tenant. The result maps each alias to the stored topic name."""
    return _below(settings, SHARE)


def unknown_tenant(name: str) -> Refusal:
    return Refusal(ErrorCode.RESOURCE_NOT_FOUND, f"Tenant {name} does not exist.")


def _below(settings: Mapping[str, str], prefix: str) -> dict[str, str]:
    """Return the settings whose keys start with `prefix`, with the prefix removed."""
    return {key[len(prefix) :]: value for key, value in settings.items() if key.startswith(prefix)}


def _number(text: str | None) -> int | None:
    return None if text is None else int(text)
