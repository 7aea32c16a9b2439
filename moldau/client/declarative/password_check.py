"""Finds the existing users whose declared password is not their password in the cluster.

A broker never reveals a SCRAM credential, so the check logs in as each user. SCRAM does not send the password.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from functools import cache

from moldau.client.admin.configs import describe_broker_configs
from moldau.client.admin.tenancy import own_tenant
from moldau.client.config import Connection
from moldau.client.declarative.items import InvalidDeclaration, ItemKey, ItemValue, PasswordSource
from moldau.client.declarative.password_sources import password
from moldau.client.grouping import grouped
from moldau.client.net.broker_pool import BrokerPool
from moldau.client.net.sasl_mechanisms import is_wrong_password
from moldau.core.base.errors import KafkaError, MoldauError
from moldau.security.errors import LoginFailed
from moldau.security.tenants.tenant import USER_SEPARATOR

CLIENT_ID = "moldau-password-check"  # distinguishes these logins in the audit log
END_WITH_CREDENTIAL = "moldau.sasl.sessions.end.with.credential"
FAILURE_LIMIT = "moldau.sasl.max.failures.per.ip"
LISTED_MAX = 5


def password_warnings(
    connection: Connection, wanted: Mapping[ItemKey, ItemValue], current: Mapping[ItemKey, ItemValue], remedy: str
) -> list[str]:
    """Return a line for each changed password, and for the passwords that cannot be checked.

    `remedy` tells the operator how to set the declared passwords.
    """
    changed: list[str] = []
    confirmed: set[str] = set()
    unchecked: dict[str, str] = {}  # the reason, by user
    obstacle = "" if _uses_sasl(connection) else "this connection does not use SASL"
    user_prefix = cache(lambda: _user_prefix(connection))
    for key, source in wanted.items():
        if not (isinstance(source, PasswordSource) and source.known and key in current) or key.name in changed:
            continue
        try:
            if obstacle:
                unchecked[key.name] = obstacle
            elif _is_accepted(connection, user_prefix(), key, source):
                confirmed.add(key.name)
            else:
                changed.append(key.name)
                if len(changed) == 1 and _limits_failed_logins(connection):
                    obstacle = f"more failed logins could exceed {FAILURE_LIMIT}"
        except (MoldauError, OSError) as error:
            unchecked[key.name] = str(error)
    lines = [
        f"warning: user {name}: the declared password has changed, but the old password is still valid. "
        f"To replace it, {remedy}"
        for name in changed
    ]
    checked = confirmed.union(changed)
    for reason, names in grouped((reason, name) for name, reason in unchecked.items() if name not in checked).items():
        listed = ", ".join(names[:LISTED_MAX]) + (", ..." if len(names) > LISTED_MAX else "")
        lines.append(f"note: the password of {listed} is kept without a check ({reason}). If it has changed, {remedy}")
    return lines


def passwords_to_keep(connection: Connection, wanted: Mapping[ItemKey, ItemValue | None]) -> set[ItemKey]:
    """Return the users that already have their declared password, if setting it again would disconnect their clients.

    No password is checked if failed logins could get this address blocked.
    """
    if not wanted or not _uses_sasl(connection):
        return set()
    if _login_settings(connection) != {END_WITH_CREDENTIAL: "true", FAILURE_LIMIT: "0"}:
        return set()
    prefix = _user_prefix(connection)
    kept = set()
    for key, source in wanted.items():
        with suppress(MoldauError, OSError):  # a password that cannot be checked is set again
            if isinstance(source, PasswordSource) and _is_accepted(connection, prefix, key, source):
                kept.add(key)
    return kept


def _uses_sasl(connection: Connection) -> bool:
    return connection.settings.get("security.protocol", "").lower().startswith("sasl")


def _user_prefix(connection: Connection) -> str:
    """Return `TENANT/` if the operator belongs to a tenant. Its users are declared without that prefix."""
    with BrokerPool(connection) as brokers:
        tenant = own_tenant(brokers)
    return tenant and tenant + USER_SEPARATOR


def _is_accepted(connection: Connection, prefix: str, user: ItemKey, source: PasswordSource) -> bool:
    """Return whether a user can log in with the declared password. Raise MoldauError if that cannot be tested."""
    declared = password(source, dry=True)
    if not declared:
        raise InvalidDeclaration("the file of the generated password is missing")
    settings = {name: text for name, text in connection.settings.items() if not name.startswith("sasl.")}
    settings |= {
        "client.id": CLIENT_ID,
        "sasl.mechanism": user.part,
        "sasl.username": prefix + user.name,
        "sasl.password": declared,
    }
    try:
        with BrokerPool(replace(connection, settings=settings, idle_links=None)) as brokers:
            brokers.nodes()
    except (KafkaError, LoginFailed) as error:
        if is_wrong_password(error):
            return False
        raise
    return True


def _limits_failed_logins(connection: Connection) -> bool:
    """Return whether the brokers are known to block an address after several failed logins."""
    return _login_settings(connection).get(FAILURE_LIMIT) not in (None, "0")


def _login_settings(connection: Connection) -> dict[str, str | None]:
    """Return a broker's settings about failed and ended logins, or nothing if it does not show them."""
    with suppress(MoldauError), BrokerPool(connection) as brokers:
        configs = describe_broker_configs(brokers, min(brokers.nodes()), [END_WITH_CREDENTIAL, FAILURE_LIMIT])
        return {config.name: config.value for config in configs}
    return {}
