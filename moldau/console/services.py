"""Clients for a cluster's schema registry and Connect workers, on behalf of the logged-in user.

Passwords and tokens are sent only over TLS or to a loopback address.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from contextlib import contextmanager

from moldau.client.admin.metadata import ClusterState
from moldau.client.connect_rest import ConnectClient, ConnectorStatus
from moldau.client.connector_access import own_connectors
from moldau.client.model import is_authorized
from moldau.client.net.credentials import is_withheld
from moldau.console.auth.cache import CachedValue
from moldau.console.errors import PageError
from moldau.console.monitoring.cluster_monitor import latest_snapshot
from moldau.console.page import PageContext
from moldau.core.base.errors import MoldauError
from moldau.security.acl import AclOperation
from moldau.serialization.registry_client import RegistryClient, RegistryRejected, registry_client

TIMEOUT_S = 5.0
NOT_LOGGED_IN = 401
WITHHELD = (
    "The schema registry requires a login, but the console sends logins only over https or to this machine. Start the "
    "registry with --certificate, and the console with --registry https://..."
)


@contextmanager
def registry(context: PageContext) -> Iterator[RegistryClient]:
    """Yield a schema registry client with the user's login.

    Raise PageError if no registry is configured, or if it needs credentials that cannot be sent safely.
    """
    url = context.registry
    if not url:
        raise PageError("No schema registry is configured. Start the console with --registry URL.", 404)
    settings = context.login.connection.settings
    try:
        with registry_client(url, settings) as client:
            yield client
    except RegistryRejected as refused:
        if refused.status != NOT_LOGGED_IN or not is_withheld(url, settings):
            raise
        raise PageError(WITHHELD, 403) from None


def connect(context: PageContext) -> ConnectClient:
    """Return a Connect client with the user's login. Raise PageError if no worker is configured."""
    url = context.options.connect
    if not url:
        option = context.service_option("connect")
        raise PageError(f"No Connect worker is configured. Start the console with {option}.", 404)
    return ConnectClient(url, context.login.connection.settings, TIMEOUT_S)


def cached_connectors(context: PageContext) -> CachedValue[list[ConnectorStatus]]:
    """Return the cached connectors that the user may see.

    The list is empty if no worker is configured. It is also empty if loading fails, and `problem` then says why.
    """
    if not context.options.connect:
        return CachedValue([], 0.0)
    try:
        connectors, age_s, problem = context.login.cached("connectors", lambda _: connect(context).connectors())
        view = latest_snapshot(context.login).value
        return CachedValue(visible_connectors(connectors, view.state, view.groups), age_s, problem)
    except MoldauError as error:
        return CachedValue([], 0.0, str(error))


def visible_connectors(
    connectors: Iterable[ConnectorStatus], state: ClusterState, groups: Collection[str] = ()
) -> list[ConnectorStatus]:
    """Return the connectors that the user may see.

    The console applies the ACLs itself, because a worker without authentication lists all connectors to everyone.
    """
    return own_connectors(list(connectors), _SnapshotPermissions(state, groups))


class _SnapshotPermissions:
    """A user's Permissions, derived from the topics and groups in that user's cluster snapshot."""

    def __init__(self, state: ClusterState, groups: Collection[str]) -> None:
        self._state = state
        self._groups = groups

    def allows_cluster(self, operation: AclOperation) -> bool:
        return is_authorized(self._state.operations, operation)

    def allowed_topics(self, operation: AclOperation, names: Collection[str]) -> Collection[str]:
        return [
            topic.name
            for topic in self._state.topics
            if topic.name in names
            and (operation is AclOperation.DESCRIBE or is_authorized(topic.operations, operation))
        ]

    def visible_groups(self, names: Collection[str]) -> Collection[str]:
        return [name for name in names if name in self._groups]
