"""Derives a joining node's security settings from the settings of a running broker, without I/O.

Without these settings, the node could not log in to the other nodes, or it would serve the cluster's data without
logins and ACLs.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import NamedTuple

from moldau.core.config.cluster_config import MIRROR_KEY
from moldau.core.config.tls_config import LISTENER_PREFIX
from moldau.core.log.remote.config import KEY_FILE as REMOTE_KEY_FILE
from moldau.core.log.remote.config import KEYS as REMOTE_KEYS

PROTOCOL_MAP = "listener.security.protocol.map"
AUDIT_DIRECTORY = "moldau.audit.dir"
_MODULES = "org.apache.kafka.common.security"
_SECURED = ("SSL", "SASL_PLAINTEXT", "SASL_SSL")
_KEY_STORE = re.compile(r"(^|\.)ssl\.(keystore\.|key\.password$)")
_PASSWORD_LOGIN = re.compile(r"\.(plain|scram-sha-\d+)\.sasl\.jaas\.config$")  # see `_login_settings`
_PREFIXES = (
    "ssl.",
    "sasl.",
    "principal.builder.",
    "delegation.token.",
    LISTENER_PREFIX,
    "moldau.ssl.",
    "moldau.sasl.",
    "moldau.oauthbearer.",
    "moldau.audit.authorization",
)
_NAMES = frozenset(
    {
        "authorizer.class.name",
        "super.users",
        "allow.everyone.if.no.acl.found",
        "connections.max.reauth.ms",
        PROTOCOL_MAP,
        "inter.broker.listener.name",
        "security.inter.broker.protocol",
        MIRROR_KEY,
        REMOTE_KEYS,
        "moldau.remote.storage.s3.secret.access.key",
        "moldau.audit.topic",
        "moldau.metrics.principal",  # without it, the node exports no lag for the groups that it coordinates
    }
)


class JoinSecurity(NamedTuple):
    """The security settings that a joining node takes over from a running broker.

    `secrets` names the settings whose values brokers do not reveal. `listeners` names the broker's listeners.
    """

    settings: dict[str, str]
    secrets: list[str]
    listeners: list[str]
    is_audited: bool = False  # whether the broker writes an audit log to a local directory
    unreadable: tuple[str, ...] = ()  # the TLS and SASL listeners whose own settings the broker does not reveal


def is_security_setting(name: str) -> bool:
    return name in _NAMES or name.startswith(_PREFIXES)


def security_to_join(
    configured: Mapping[str, str | None], controller_listener: str, *, is_complete: bool = True
) -> JoinSecurity:
    """Return the security settings for a joining node. They are taken from a running broker's settings.

    `configured` holds the broker's non-default settings, with None for secret values. `is_complete` says whether it
    includes the per-listener settings.
    """
    security = {name: value for name, value in configured.items() if is_security_setting(name)}
    settings = {name: value for name, value in sorted(security.items()) if value is not None}
    of_controller = {
        name.upper() for name in (controller_listener, *_items(configured.get("controller.listener.names")))
    }
    listeners = [name for name in _listener_names(configured.get("listeners")) if name not in of_controller]
    logins = _login_settings(settings, listeners, controller_listener.upper())
    hidden = [name for name in security.keys() - settings.keys() if not _PASSWORD_LOGIN.search(name)]
    secured = [name for name in (*listeners, controller_listener.upper()) if protocol_of(settings, name) in _SECURED]
    secrets = sorted({*hidden, *logins})
    is_audited = bool(configured.get(AUDIT_DIRECTORY))
    return JoinSecurity(settings, secrets, listeners, is_audited, unreadable=() if is_complete else tuple(secured))


def for_node(security: JoinSecurity, own: Mapping[str, str]) -> JoinSecurity:
    """Adapt the cluster's security settings to a joining node whose own settings are `own`.

    If the node has its own TLS key, the cluster's key store settings are left out. The secrets of listeners that the
    node does not have are left out too.
    """
    has_key = any(_KEY_STORE.search(name) and not name.endswith(".type") for name in own)
    settings = {name: value for name, value in security.settings.items() if not (has_key and _KEY_STORE.search(name))}
    if has_key:  # the node's key store probably has the same format as the cluster's
        settings |= {name: value for name, value in security.settings.items() if name.endswith("keystore.type")}
    # If the cluster has had only one broker so far, that broker may lack the configured inter-broker listener. Use its
    # first listener then.
    if security.listeners and inter_broker_name(settings) not in security.listeners:
        settings["inter.broker.listener.name"] = security.listeners[0]
    used = {inter_broker_name(settings), *_listener_names(own.get("listeners"))}
    unused = tuple(f"{LISTENER_PREFIX}{name.lower()}." for name in security.listeners if name not in used)
    secrets = [name for name in security.secrets if not name.startswith(unused)]
    secrets = [name for name in secrets if not (has_key and _KEY_STORE.search(name))]
    secrets = [name for name in secrets if not (name == REMOTE_KEYS and REMOTE_KEY_FILE in own)]
    return security._replace(settings=settings, secrets=secrets)


def logins_from_client(settings: Mapping[str, str], client: Mapping[str, str]) -> dict[str, str]:
    """Return the JAAS settings that let a node log in to other nodes with a client's credentials.

    `client` uses librdkafka's setting names.
    """
    mechanism = client.get("sasl.mechanism") or client.get("sasl.mechanisms", "")
    user = client.get("sasl.username")
    password = client.get("sasl.password")
    if not user or not password:
        return {}
    options = f"username={_quoted(user)} password={_quoted(password)}"
    if mechanism == "PLAIN":
        jaas = f"{_MODULES}.plain.PlainLoginModule required {options} {_quoted(f'user_{user}')}={_quoted(password)};"
    else:
        jaas = f"{_MODULES}.scram.ScramLoginModule required {options};"
    controller = _items(settings.get("controller.listener.names"))[0]
    return {
        f"{LISTENER_PREFIX}{listener.lower()}.{mechanism.lower()}.sasl.jaas.config": jaas
        for listener, used in _node_mechanisms(settings, controller).items()
        if used == mechanism
    }


def inter_broker_name(settings: Mapping[str, str]) -> str:
    """Return the name of the listener at which brokers reach each other."""
    name = settings.get("inter.broker.listener.name") or settings.get("security.inter.broker.protocol")
    return (name or "PLAINTEXT").upper()


def protocol_of(settings: Mapping[str, str], listener: str) -> str:
    """Return a listener's security protocol, which defaults to the listener's name."""
    protocols = dict(entry.upper().partition(":")[::2] for entry in _items(settings.get(PROTOCOL_MAP)))
    return protocols.get(listener.upper(), listener.upper())


def _node_mechanisms(settings: Mapping[str, str], controller: str) -> dict[str, str | None]:
    """Return the SASL mechanisms with which nodes log in to each other, by listener name."""
    return {
        inter_broker_name(settings): settings.get("sasl.mechanism.inter.broker.protocol"),
        controller: settings.get("sasl.mechanism.controller.protocol"),
    }


def _quoted(text: str) -> str:
    return '"' + text.replace("\\", "\\\\").replace('"', '\\"') + '"'


def _listener_names(listeners: str | None) -> list[str]:
    return [entry.partition("://")[0].upper() for entry in _items(listeners) if "://" in entry]


def _login_settings(settings: Mapping[str, str], listeners: list[str], controller: str) -> list[str]:
    """Return the names of the JAAS settings that hold the PLAIN users and the node's own login.

    The names are derived here because brokers of earlier releases do not list them.
    """
    own_logins = _node_mechanisms(settings, controller)
    names = []
    for listener in (*listeners, controller):
        if protocol_of(settings, listener).startswith("SASL"):
            prefix = f"{LISTENER_PREFIX}{listener.lower()}."
            enabled = settings.get(f"{prefix}sasl.enabled.mechanisms", settings.get("sasl.enabled.mechanisms"))
            mechanisms = {own_logins.get(listener), "PLAIN" if "PLAIN" in _items(enabled) else None}
            names += [f"{prefix}{mechanism.lower()}.sasl.jaas.config" for mechanism in mechanisms if mechanism]
    return names


def _items(text: str | None) -> list[str]:
    return [item.strip() for item in (text or "").split(",") if item.strip()]
