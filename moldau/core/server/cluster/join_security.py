"""Derives the security settings of a joining node from those of a running broker. Does no I/O.

A node that lacks them cannot log in to the others, or would serve the cluster's data without logins and ACLs.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from moldau.core.server.config.tls_config import LISTENER_PREFIX

PROTOCOL_MAP = "listener.security.protocol.map"
_PREFIXES = (
    *("ssl.", "sasl.", "principal.builder.", "delegation.token.", LISTENER_PREFIX),
    *("moldau.ssl.", "moldau.sasl.", "moldau.oauthbearer."),
)
_NAMES = frozenset(
    {
        *("authorizer.class.name", "super.users", "allow.everyone.if.no.acl.found", "connections.max.reauth.ms"),
        *(PROTOCOL_MAP, "inter.broker.listener.name", "security.inter.broker.protocol"),
    }
)


class JoinSecurity(NamedTuple):
    """`secrets`: the settings whose values no broker reveals. `listeners`: the names of a broker's listeners."""

    settings: dict[str, str]
    secrets: list[str]
    listeners: list[str]


def security_to_join(configured: Mapping[str, str | None], controller_listener: str) -> JoinSecurity:
    """`configured`: a broker's settings that are not defaults; a secret's value is None."""
    security = {name: value for name, value in configured.items() if name in _NAMES or name.startswith(_PREFIXES)}
    settings = {name: value for name, value in sorted(security.items()) if value is not None}
    names = (entry.partition("://")[0].upper() for entry in _items(configured.get("listeners")) if "://" in entry)
    listeners = [name for name in names if name != controller_listener.upper()]
    logins = _login_settings(settings, listeners, controller_listener.upper())
    return JoinSecurity(settings, sorted({*(security.keys() - settings.keys()), *logins}), listeners)


def _login_settings(settings: Mapping[str, str], listeners: list[str], controller: str) -> list[str]:
    """The JAAS settings with PLAIN's users, and with the node's own login. Brokers do not even list their names."""
    protocols = dict(entry.upper().partition(":")[::2] for entry in _items(settings.get(PROTOCOL_MAP)))
    inter_broker = settings.get("inter.broker.listener.name") or settings.get("security.inter.broker.protocol")
    own_logins = {
        (inter_broker or "PLAINTEXT").upper(): settings.get("sasl.mechanism.inter.broker.protocol"),
        controller: settings.get("sasl.mechanism.controller.protocol"),
    }
    names = []
    for listener in (*listeners, controller):
        if protocols.get(listener, listener).startswith("SASL"):
            prefix = f"{LISTENER_PREFIX}{listener.lower()}."
            enabled = settings.get(f"{prefix}sasl.enabled.mechanisms", settings.get("sasl.enabled.mechanisms"))
            mechanisms = {own_logins.get(listener), "PLAIN" if "PLAIN" in _items(enabled) else None}
            names += [f"{prefix}{mechanism.lower()}.sasl.jaas.config" for mechanism in mechanisms if mechanism]
    return names


def _items(text: str | None) -> list[str]:
    return [item.strip() for item in (text or "").split(",") if item.strip()]
