"""Clients for a cluster's schema registry and Connect workers, on behalf of the logged-in user.

Passwords and tokens are sent only over TLS or to a loopback address.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import contextmanager

from moldau.client.admin.metadata import ClusterState
from moldau.client.connect_rest import ConnectClient, ConnectorStatus
from moldau.client.groups.lag import SINK_GROUP_PREFIX
from moldau.client.model import is_authorized
from moldau.client.net.credentials import credentials, is_withheld
from moldau.console.auth.cache import CachedValue
from moldau.console.errors import PageError
from moldau.console.monitoring.cluster_monitor import latest_snapshot
from moldau.console.page import PageContext
from moldau.core.base.errors import MoldauError
from moldau.security.acl import AclOperation
from moldau.serialization.registry_client import RegistryClient, RegistryRejected

TIMEOUT_S = 5.0
NOT_LOGGED_IN = 401
WITHHELD = (
    "The schema registry requires a login, and the console sends yours over https or to this machine only. Start the "
    "registry with --certificate, and the console with --registry https://..."
)


@contextmanager
def registry(context: PageContext) -> Iterator[RegistryClient]:
    """A registry client. Raises PageError if none is configured, or if it needs credentials that cannot be sent."""
    url = context.registry
    if not url:
        raise PageError("No schema registry is configured. Start the console with --registry URL.", 404)
    settings = context.login.connection.settings
    client = registry_client(url, settings)
    try:
        yield client
    except RegistryRejected as refused:
        if refused.status != NOT_LOGGED_IN or not is_withheld(url, settings):
            raise
        raise PageError(WITHHELD, 403) from None
    finally:
        client.close()


def registry_client(url: str, settings: Mapping[str, str]) -> RegistryClient:
    """A registry client with the CA and credentials from the user's cluster `settings`."""
    ca_file = settings.get("ssl.ca.location")
    return RegistryClient(url, **credentials(url, settings), ca_file=ca_file, timeout_s=TIMEOUT_S)


def connect(context: PageContext) -> ConnectClient:
    """A Connect client. Raises PageError if no worker is configured."""
    url = context.site.options.connect
    if not url:
        raise PageError("No Connect worker is configured. Start the console with --connect URL.", 404)
    return ConnectClient.for_user(url, context.login.connection.settings, TIMEOUT_S)


def cached_connectors(context: PageContext) -> CachedValue[list[ConnectorStatus]]:
    """The cached connectors that the user may see; empty if no worker is configured."""
    if not context.site.options.connect:
        return CachedValue([], 0.0)
    try:
        found, age_s, problem = context.login.cached("connectors", lambda _: connect(context).connectors())
        view = latest_snapshot(context.login).value
        return CachedValue(visible_connectors(found, view.state, view.groups), age_s, problem)
    except MoldauError as error:
        return CachedValue([], 0.0, str(error))


def visible_connectors(
    connectors: Iterable[ConnectorStatus], state: ClusterState, groups: Collection[str] = ()
) -> list[ConnectorStatus]:
    """The connectors that the user may see. Workers do not authenticate users, so the cluster's ACLs decide.

    Teams read each other's topics, so a connector is the user's only if they may write its topics, or see them and its
    consumer group. One that lists no topics (it has a pattern or a prefix) needs a permission on the cluster.
    """
    if any(
        is_authorized(state.operations, each)
        for each in (AclOperation.DESCRIBE, AclOperation.DESCRIBE_CONFIGS, AclOperation.ALTER)
    ):
        return list(connectors)
    visible = {topic.name for topic in state.topics}
    writable = {topic.name for topic in state.topics if is_authorized(topic.operations, AclOperation.WRITE)}

    def is_own(connector: ConnectorStatus) -> bool:
        topics = connector_topics(connector.config)
        has_group = connector.kind == "sink" and sink_group(connector) in groups
        return bool(topics) and (visible if has_group else writable).issuperset(topics)

    return list(filter(is_own, connectors))


def sink_group(sink: ConnectorStatus) -> str:
    """The consumer group of a sink connector."""
    return sink.config.get("consumer.override.group.id") or f"{SINK_GROUP_PREFIX}{sink.name}"


def connector_topics(config: Mapping[str, str]) -> list[str]:
    """The topics that a connector's configuration lists by name."""
    named = ",".join(config.get(key, "") for key in ("topics", "topic", "kafka.topic"))
    return [each.strip() for each in named.split(",") if each.strip()]
