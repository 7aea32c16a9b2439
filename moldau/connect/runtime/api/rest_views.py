"""Filters the REST API's responses by the caller's ACLs, and hides secrets.

Configurations and error messages need `describe-configs` or `alter` on the cluster. Literal secrets are always shown as
`[hidden]`, even without logins. References such as `${env:NAME}` are shown as they were written.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from moldau.client.connect_rest import ConnectorStatus
from moldau.client.connector_access import may_see_details, own_connectors
from moldau.client.connector_secrets import hide_embedded, hide_secrets
from moldau.client.permissions import Permissions
from moldau.connect.runtime.views import ConnectorView, TaskView
from moldau.core.base.options import HIDDEN

# These settings identify a connector and its topics. Everybody who may see the connector also sees their values.
_IDENTIFYING = frozenset(
    {
        "name",
        "connector.class",
        "tasks.max",
        "topic",
        "topics",
        "kafka.topic",
        "topics.regex",
        "topic.prefix",
        "consumer.override.group.id",
        "errors.deadletterqueue.topic.name",
    }
)


def visible(connectors: Mapping[str, ConnectorView], caller: Permissions) -> dict[str, ConnectorView]:
    """Return the connectors that the caller may see."""
    statuses = [ConnectorStatus(name, view.type, view.state, "", (), view.given) for name, view in connectors.items()]
    return {status.name: connectors[status.name] for status in own_connectors(statuses, caller)}


def shown_config(connector: ConnectorView, caller: Permissions) -> dict[str, str]:
    """Return a connector's settings, hiding secrets and any values that the caller may not see."""
    shown = hide_secrets(connector.given, connector.passwords)
    if may_see_details(caller):
        return shown
    return {name: value if name in _IDENTIFYING else HIDDEN for name, value in shown.items()}


def shown_trace(view: TaskView | ConnectorView, caller: Permissions) -> str:
    """Return the trace of a failure, or only its kind if the caller may not see details.

    Secrets have already been removed from the trace.
    """
    if may_see_details(caller) or not view.trace:
        return view.trace
    return f"{view.failure or 'Waiting'}: viewing the message needs DESCRIBE_CONFIGS on the cluster"


def shown_offsets(value: Any) -> Any:
    """Return offsets with the passwords in URLs hidden, because a source may name its partitions by URLs."""
    if isinstance(value, Mapping):
        return {name: shown_offsets(item) for name, item in value.items()}
    if isinstance(value, list | tuple):
        return [shown_offsets(item) for item in value]
    return hide_embedded(value) if isinstance(value, str) and "://" in value else value
