"""What a caller of the REST API sees of the connectors: only those that the ACLs allow, and no secrets."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from moldau.client.connect_rest import ConnectorStatus
from moldau.client.connector_access import may_see_details, own_connectors
from moldau.client.connector_secrets import hide_embedded, hide_secrets
from moldau.client.permissions import Permissions
from moldau.connect.runtime.views import ConnectorView, TaskView
from moldau.core.base.options import HIDDEN

# What a connector is and which topics it uses: shown to everybody who sees the connector.
_IDENTIFYING = frozenset(
    {
        *("name", "connector.class", "tasks.max", "topic", "topics", "kafka.topic", "topics.regex", "topic.prefix"),
        *("consumer.override.group.id", "errors.deadletterqueue.topic.name"),
    }
)


def visible(connectors: Mapping[str, ConnectorView], caller: Permissions) -> dict[str, ConnectorView]:
    every = [ConnectorStatus(name, each.type, each.state, "", (), each.given) for name, each in connectors.items()]
    return {each.name: connectors[each.name] for each in own_connectors(every, caller)}


def shown_config(connector: ConnectorView, caller: Permissions) -> dict[str, str]:
    shown = hide_secrets(connector.given, connector.passwords)
    if may_see_details(caller):
        return shown
    return {name: value if name in _IDENTIFYING else HIDDEN for name, value in shown.items()}


def shown_trace(view: TaskView | ConnectorView, caller: Permissions) -> str:
    """The secrets are already removed."""
    if may_see_details(caller) or not view.trace:
        return view.trace
    return f"{view.failure or 'Waiting'}: the message needs DESCRIBE_CONFIGS on the cluster"


def shown_offsets(value: Any) -> Any:
    """A source may name its partitions by URLs."""
    if isinstance(value, Mapping):
        return {name: shown_offsets(each) for name, each in value.items()}
    if isinstance(value, list | tuple):
        return [shown_offsets(each) for each in value]
    return hide_embedded(value) if isinstance(value, str) and "://" in value else value
