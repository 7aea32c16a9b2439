"""Derives the security settings of a joining node from those of a running broker. Does no I/O.

A node that lacks them cannot log in to the others, or would serve the cluster's data without logins and ACLs.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import NamedTuple

from moldau.core.log.remote.config import KEY_FILE as REMOTE_KEY_FILE
from moldau.core.log.remote.config import KEYS as REMOTE_KEYS
from moldau.core.server.config.tls_config import LISTENER_PREFIX

PROTOCOL_MAP = "listener.security.protocol.map"
AUDIT_DIRECTORY = "moldau.audit.dir"
_MODULES = "org.apache.kafka.common.security"
_SECURED = ("SSL", "SASL_PLAINTEXT", "SASL_SSL")
_KEY_STORE = re.compile(r"(^|\.)ssl\.(keystore\.|key\.password$)")
_PASSWORD_LOGIN = re.compile(r"\.(plain|scram-sha-\d+)\.sasl\.jaas\.config$")  # see `_login_settings`
_PREFIXES = (
    *("ssl.", "sasl.", "principal.builder.", "delegation.token.", LISTENER_PREFIX),
    *("moldau.ssl.", "moldau.sasl.", "moldau.oauthbearer."),
)
_NAMES = frozenset(
    {
        *("authorizer.class.name", "super.users", "allow.everyone.if.no.acl.found", "connections.max.reauth.ms"),
        *(PROTOCOL_MAP, "inter.broker.listener.name", "security.inter.broker.protocol"),
        *(REMOTE_KEYS, "moldau.remote.storage.s3.secret.access.key"),
        "moldau.metrics.principal",  # without it, the node exports no lag for the groups that it coordinates
    }
)


class JoinSecurity(NamedTuple):
    """`secrets`: the settings whose values no broker reveals. `listeners`: the names of a broker's listeners."""

    settings: dict[str, str]
    secrets: list[str]
    listeners: list[str]
    is_audited: bool = False  # the broker keeps an audit log, in a directory of its machine
    unreadable: tuple[str, ...] = ()  # the TLS and SASL listeners whose own settings the broker does not reveal


def is_security_setting(name: str) -> bool:
    return name in _NAMES or name.startswith(_PREFIXES)


def security_to_join(
    configured: Mapping[str, str | None], controller_listener: str, *, is_complete: bool = True
) -> JoinSecurity:
    """`configured`: a broker's settings that are not defaults; a secret's value is None.

    `is_complete`: they include the per-listener settings.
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
    return JoinSecurity(
        settings,
        sorted({*hidden, *logins}),
        listeners,
        bool(configured.get(AUDIT_DIRECTORY)),
        () if is_complete else tuple(secured),
    )


def for_node(security: JoinSecurity, own: Mapping[str, str]) -> JoinSecurity:
    """Without what a node with the settings `own` does not need: another node's key, and secrets of other listeners."""
    has_key = any(_KEY_STORE.search(name) and not name.endswith(".type") for name in own)
    settings = {name: value for name, value in security.settings.items() if not (has_key and _KEY_STORE.search(name))}
    if has_key:  # its format is probably the cluster's
        settings |= {name: value for name, value in security.settings.items() if name.endswith("keystore.type")}
    # A single node may lack the listener that its settings name. Then the others use its first one.
    if security.listeners and inter_broker_name(settings) not in security.listeners:
        settings["inter.broker.listener.name"] = security.listeners[0]
    used = {inter_broker_name(settings), *_listener_names(own.get("listeners"))}
    unused = tuple(f"{LISTENER_PREFIX}{name.lower()}." for name in security.listeners if name not in used)
    secrets = [name for name in security.secrets if not name.startswith(unused)]
    secrets = [name for name in secrets if not (has_key and _KEY_STORE.search(name))]
    secrets = [name for name in secrets if not (name == REMOTE_KEYS and REMOTE_KEY_FILE in own)]
    return security._replace(settings=settings, secrets=secrets)


def logins_from_client(settings: Mapping[str, str], client: Mapping[str, str]) -> dict[str, str]:
    """The JAAS settings with which a node logs in to other nodes as a client does. `client` has librdkafka's names."""
    mechanism = client.get("sasl.mechanism") or client.get("sasl.mechanisms", "")
    user, password = client.get("sasl.username"), client.get("sasl.password")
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
    """The name of the listener at which brokers reach each other."""
    name = settings.get("inter.broker.listener.name") or settings.get("security.inter.broker.protocol")
    return (name or "PLAINTEXT").upper()


def protocol_of(settings: Mapping[str, str], listener: str) -> str:
    """A listener's security protocol, or its name if the settings have none for it."""
    protocols = dict(entry.upper().partition(":")[::2] for entry in _items(settings.get(PROTOCOL_MAP)))
    return protocols.get(listener.upper(), listener.upper())


def _node_mechanisms(settings: Mapping[str, str], controller: str) -> dict[str, str | None]:
    """The SASL mechanism with which nodes log in, by listener name."""
    return {
        inter_broker_name(settings): settings.get("sasl.mechanism.inter.broker.protocol"),
        controller: settings.get("sasl.mechanism.controller.protocol"),
    }


def _quoted(text: str) -> str:
    return '"' + text.replace("\\", "\\\\").replace('"', '\\"') + '"'


def _listener_names(listeners: str | None) -> list[str]:
    return [entry.partition("://")[0].upper() for entry in _items(listeners) if "://" in entry]


def _login_settings(settings: Mapping[str, str], listeners: list[str], controller: str) -> list[str]:
    """The JAAS settings with PLAIN's users, and with the node's own login. Earlier releases do not list their names."""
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
