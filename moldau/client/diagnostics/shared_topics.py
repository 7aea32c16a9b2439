"""Explains authorization errors on topics shared by another tenant. Such topics are always read-only."""

from __future__ import annotations

import re

from moldau.client.admin.configs import describe_configs
from moldau.client.admin.tenancy import own_tenant
from moldau.client.config import Connection
from moldau.client.net.broker_pool import BrokerPool
from moldau.core.base.errors import MoldauError
from moldau.security.tenants.settings import SHARE, TENANT_RESOURCE

READ_ONLY = "is shared by another tenant and can only be read"  # the broker's error messages use the same words

_LOOKUP_S = 3.0
_DENIED_CHANGE = re.compile(r"requires \S*(?:write|alter|delete)\S* on topic (?!prefixed )([\w.-]*[\w-])")


def share_aware_advice(connection: Connection, error_text: str, advice: str) -> str:
    """Return the advice for an authorization error.

    This is normally `advice`, which suggests an ACL. If the denied topic is shared by another tenant, no ACL helps, and
    the result says that the topic is read-only.
    """
    denied = _DENIED_CHANGE.search(error_text)
    if denied is None:
        return advice
    try:
        with BrokerPool(connection.with_timeout_at_most(_LOOKUP_S)) as brokers:
            if not (tenant := own_tenant(brokers)):
                return advice
            (result,) = describe_configs(brokers.any, TENANT_RESOURCE, [tenant], [SHARE + denied[1]])
    except MoldauError:
        return advice
    if result.error_code:  # this user may not see the tenant's shares
        return f"{advice}. If {denied[1]} is shared by another tenant, it is read-only regardless of ACLs"
    return f"Topic {denied[1]} {READ_ONLY}. Use a topic of your own" if result.configs else advice
