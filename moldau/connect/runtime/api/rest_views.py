"""A caller of the REST API sees only the connectors that the ACLs allow, and no secrets.

With logins, a caller needs these rights:

- `alter on cluster` to change, pause, stop, restart, delete or validate a connector, to alter offsets, to load a class
  `MODULE:CLASS`, and for log levels.
- `describe-configs on cluster`, or `alter`, for configurations, offsets and error messages.
- `describe on cluster` for the state and topics of every connector.
- `write` on all of a connector's topics for the state and topics of that connector. For a sink, `describe` on the
  topics and on its consumer group is enough.

`moldau apply --connect` and the console send the user's own login, but only over https or to the same machine. They
trust the cluster's CA, whether that is in a file or inline in a saved login.

Responses show placeholders as they were written, and `[hidden]` for literal secrets, also without logins. Secrets are
settings of type `Secret`, settings with names such as `password`, `token`, `sasl.jaas.config` or
`basic.auth.user.info`, and passwords inside URLs and connection strings. Traces and validation errors also hide all
values of config providers.

A PUT or PATCH that sends `[hidden]` back keeps the stored secret. If it also changes an address, a TLS setting or the
connector's class, it must contain the secret itself.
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
