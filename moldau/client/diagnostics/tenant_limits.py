"""Finds the tenant limit that may have caused an error. A program can then log that limit.

librdkafka and aiokafka report only the error code of a rejected Produce request, and some responses have no field for a
message. A tenant's users cannot read the broker's log either. This module therefore compares the tenant's usage with
its limits. If the user may not read the usage, the note lists all limits that can cause the error.
"""

from __future__ import annotations

from collections.abc import Sequence

from moldau.client.admin.tenancy import own_tenant
from moldau.client.admin.tenants import TenantDescription, describe_tenant
from moldau.client.config import Connection
from moldau.client.net.broker_pool import BrokerPool
from moldau.core.base.errors import MoldauError
from moldau.security.tenants.limit_reached import LimitReached, limit_in
from moldau.security.tenants.settings import TOPIC_MAX

_LOOKUP_S = 5.0  # the timeout per request; short, because the lookup delays the error
_NEXT_STEP = "Reduce the usage, or ask for a higher limit"
_NEXT_STEP_FOR_IDS = "Ask for a higher limit: unused ids expire only after 30 minutes, transactional ones after days"
_MAY_BE_MIRRORED = "A mirrored topic also rejects writes with this error until it is promoted."
_THROTTLED = "its producers were throttled. Send less at once, raise message.timeout.ms, or ask for a higher limit"

_STORAGE = "max.storage.bytes"
_GROUPS = "max.groups"
_PRODUCER_IDS = "max.producer.ids"
_PARTITIONS = "max.partitions"
_REMOTE_STORAGE = "max.remote.storage.bytes"
_MESSAGE_BYTES = TOPIC_MAX + "max.message.bytes"
_PRODUCE_RATE = "max.produce.bytes.per.second"
# Maps a fragment of an error's text or name to the limits that can cause the error. Texts are matched because a wrapped
# error no longer has its code.
_SUSPECTS = {
    "policy violation": (_STORAGE, _REMOTE_STORAGE, _GROUPS, _PRODUCER_IDS),
    "group has reached maximum size": (_GROUPS,),
    "group max size reached": (_GROUPS,),
    "group authorization failed": (_GROUPS,),
    "cluster authorization failed": (_PRODUCER_IDS,),
    "transactional id authorization failed": (_PRODUCER_IDS,),
    "unknown topic": (_PARTITIONS,),  # automatic creation may have hit the limit
    "does not auto-create": (_PARTITIONS,),
    "message timed out": (_PARTITIONS, _PRODUCE_RATE),
    "broker: message size too large": (_MESSAGE_BYTES,),
    "an earlier write": (_STORAGE, _REMOTE_STORAGE),  # a write in a transaction failed for an unknown reason
}


def limit_note(connection: Connection, error_text: str) -> str:
    """Return a sentence about the tenant limits that may have caused an error.

    The result is empty if no limit applies, or if `error_text` already names the limit.

    The cluster is queried only if a limit can cause this kind of error. This function never raises.
    """
    words = error_text.lower().replace("_", " ")
    suspects = list(dict.fromkeys(limit for part, limits in _SUSPECTS.items() if part in words for limit in limits))
    if not suspects or limit_in(error_text) is not None:
        return ""
    quick = connection.with_timeout_at_most(_LOOKUP_S)
    name = connection.tenant
    try:
        with BrokerPool(quick) as brokers:
            name = own_tenant(brokers)
        if not name:
            return ""
        has_other_causes = any(part in words for part in ("authorization", "timed out", "an earlier write"))
        return " ".join(_reached(describe_tenant(quick, name), suspects, by_rejections=not has_other_causes))
    except MoldauError:  # the user lacks DESCRIBE_CONFIGS, or the tenant is at its connection limit
        if not name or "message timed out" in words or "an earlier write" in words:
            return ""
        limits = " or ".join(suspects)
        note = f"Tenant {name} may have reached its {limits}: `moldau tenant describe {name}` shows the usage."
        return f"{note} {_MAY_BE_MIRRORED}" if "policy violation" in words else note


def with_limit_note(connection: Connection, error_text: str) -> str:
    """Append a note about tenant limits to an error's text, if any limit may have caused the error."""
    note = limit_note(connection, error_text)
    return f"{error_text.rstrip('.')}. {note.removesuffix('.')}" if note else error_text


def unapplied_limit(tenant: TenantDescription) -> str:
    """Return a warning if the brokers cannot enforce the tenant's remote storage limit, or an empty string."""
    if _REMOTE_STORAGE not in tenant.settings or _REMOTE_STORAGE.removeprefix("max.") in tenant.usage:
        return ""
    return (
        f"tenant {tenant.name} can exceed {_REMOTE_STORAGE}: its usage is unknown until all partition leaders have "
        "read their manifests from remote storage. `moldau cluster health` shows remote storage failures"
    )


def _reached(tenant: TenantDescription, suspects: Sequence[str], *, by_rejections: bool) -> list[str]:
    """Return a message for each limit in `suspects` that the tenant has reached.

    A limit can reject requests even though the usage is below it. For example, the reported usage may be out of date,
    or a new topic may need more partitions than remain. `by_rejections` enables a fallback for this case: if no limit
    is reached, report the limits that have rejected requests.
    """
    full = []
    rejecting = []
    for setting in suspects:
        if setting in tenant.settings:
            limit = int(tenant.settings[setting])
            used = int(tenant.usage.get(setting.removeprefix("max."), 0))
            next_step = _NEXT_STEP_FOR_IDS if setting == _PRODUCER_IDS else _NEXT_STEP
            if setting == _MESSAGE_BYTES:
                full.append(LimitReached(tenant.name, setting, limit, "its topics cannot accept larger batches"))
            elif setting == _PRODUCE_RATE:
                if int(tenant.usage.get(f"throttle.ms.{setting}", 0)):
                    full.append(LimitReached(tenant.name, setting, limit, _THROTTLED))
            elif used >= limit:
                full.append(LimitReached(tenant.name, setting, limit, f"it uses {used}. {next_step}"))
            elif by_rejections and f"rejections.{setting}" in tenant.usage:
                rejecting.append(LimitReached(tenant.name, setting, limit, f"requests were rejected. {next_step}"))
    return [reached.message for reached in full or rejecting]
