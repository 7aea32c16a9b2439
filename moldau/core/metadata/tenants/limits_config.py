"""Declares the broker settings that limit every tenant. All nodes need the same values."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from moldau.core.base.options import int32_option, option

MUTATION_RATE = "moldau.tenant.mutation.rate"
LOGIN_RATE = "moldau.tenant.login.rate"
MAX_USERS = "moldau.tenant.max.credentials"
MAX_ACLS = "moldau.tenant.max.acls"
MAX_QUOTAS = "moldau.tenant.max.quotas"
MAX_GROUP_CONFIGS = "moldau.tenant.max.group.configs"
MAX_TOKENS = "moldau.tenant.max.delegation.tokens"
MAX_ENTRY_BYTES = "moldau.tenant.max.entry.bytes"
SHARE_SESSIONS = "moldau.tenant.share.sessions.percentage"


def _positive(key: str, default: int, doc: str) -> Any:
    return int32_option(key, default, at_least=1, doc=doc)


@dataclass(frozen=True, slots=True, kw_only=True)
class TenantLimitsConfig:
    usage_interval_ms: int = option(
        "moldau.tenant.usage.interval.ms",
        500,
        at_least=100,
        at_most=60_000,
        doc="How often a broker measures what tenants use, and asks the other brokers for their measurements.",
    )
    throttle_max_ms: int = _positive(
        "moldau.tenant.throttle.max.ms",
        10_000,
        "The longest time for which a tenant's connection is muted. If a tenant's byte rate calls for a longer pause, "
        "its batches are rejected with a retriable error and its fetches return no records.",
    )
    burst_percentage: int = option(
        "moldau.tenant.request.burst.percentage",
        25,
        at_least=1,
        at_most=100,
        doc="The share of a broker's time that a tenant with max.request.percentage gets during a burst. The tenant "
        "always gets at least 1.5 times its limit. 100 turns this pacing off.",
    )
    producer_id_window_ms: int = _positive(
        "moldau.tenant.producer.id.window.ms",
        900_000,
        "How long an unused producer id still counts towards max.producer.ids. It can count up to twice as long.",
    )
    mutation_rate: int = _positive(
        MUTATION_RATE,
        100,
        "Partitions per second that a tenant may create or delete, and requests per second that it may send to the "
        "controller through one broker.",
    )
    login_rate: int = _positive(LOGIN_RATE, 100, "Logins per second of one tenant on one broker. More are delayed.")
    fetch_sessions_percentage: int = option(
        "moldau.tenant.fetch.sessions.percentage",
        20,
        at_least=0,
        at_most=100,
        doc="The share of a broker's fetch session cache, in slots and in bytes, that one tenant may use.",
    )
    share_sessions_percentage: int = option(
        SHARE_SESSIONS,
        20,
        at_least=1,
        at_most=100,
        doc="The part of a broker's group.share.max.share.sessions that one tenant may use.",
    )
    credentials_max: int = _positive(
        MAX_USERS, 2000, "The maximum number of SCRAM credentials per tenant. A user has one for each mechanism."
    )
    acls_max: int = _positive(MAX_ACLS, 10_000, "The maximum number of ACLs for a tenant's principals.")
    quotas_max: int = _positive(MAX_QUOTAS, 1000, "The maximum number of client quota entities per tenant.")
    group_configs_max: int = _positive(MAX_GROUP_CONFIGS, 1000, "How many groups of a tenant may have configs.")
    tokens_max: int = _positive(
        MAX_TOKENS, 1000, "The maximum number of delegation tokens per tenant. Expired tokens count until purged."
    )
    entry_bytes_max: int = _positive(
        MAX_ENTRY_BYTES, 4096, "The size limit of a tenant's credential, ACL, quota, group config or token."
    )
