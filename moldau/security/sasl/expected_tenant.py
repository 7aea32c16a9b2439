"""Lets an OAUTHBEARER client say which tenant it expects, so that a later token cannot move it to another one.

    first login     broker: success, with the message "moldauTenant=red"
    later logins    client: the SASL extension moldauTenant=red
                    broker: fails the login if it would be in another tenant

Only the broker knows how a token selects a tenant. A broker that announces none never gets the extension.
"""

from __future__ import annotations

from moldau.security.tenants.tenant import NAME_LENGTH_MAX

EXTENSION = "moldauTenant"
NO_TENANT = "_none"  # stands for a login outside all tenants; a tenant's name cannot contain '_'

_PREFIX = f"{EXTENSION}="
_MISMATCH = "the access token is for another tenant"


def announcement(tenant: str) -> str:
    """Return the message that tells a client its tenant. The client sends the same text back as a SASL extension."""
    return _PREFIX + tenant


def announced_tenant(text: str | None) -> str:
    """Return the tenant in a login's message or in a SASL extension, or "" if the text is about something else."""
    return text.removeprefix(_PREFIX) if text and text.startswith(_PREFIX) else ""


def mismatch(expected: str, actual: str) -> str:
    """Return the reason for rejecting a login in the tenant `actual`, or "" if that or any tenant is expected."""
    if not expected or expected == actual:
        return ""
    return f"{_MISMATCH}: {_shown(actual)} instead of {_shown(expected)}"


def mismatch_in(message: str | None) -> str:
    """Return the part of an error message that starts with the text of `mismatch`, or "" if there is none."""
    _, start, rest = (message or "").partition(_MISMATCH)
    return start + rest


def _shown(tenant: str) -> str:
    """Format a tenant for a message. The name is truncated, because it may come from a client and ends up in logs."""
    return "no tenant" if tenant == NO_TENANT else repr(tenant[:NAME_LENGTH_MAX])
