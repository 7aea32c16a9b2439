"""A handler's context over a node in memory, for handlers that ask the metadata only."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any, cast

from moldau.core.base.pending import Pending
from moldau.core.config.broker_config import BrokerConfig
from moldau.core.config.node_config import options
from moldau.core.metadata.configs.config_view import ConfigView
from moldau.core.protocol.api_spec import ListenerKind
from moldau.core.server.dispatch.api_registry import DispatchTable
from moldau.core.server.dispatch.context import RequestContext
from tests.support.metadata.images import registration
from tests.support.metadata.manual_log import Node


def context(node: Node, **given: str) -> RequestContext:
    """What a handler of `node` gets; `given` are settings of the broker, '_' for '.'."""
    texts = {key.replace("_", "."): text for key, text in given.items()}
    services = SimpleNamespace(
        authorizer=None,
        clock=node.clock,
        quotas=None,
        remote=None,
        trial=None,
        logins=None,
        to_controller=None,
        of_clients=None,
        controller_table=DispatchTable(ListenerKind.CONTROLLER),
        config=BrokerConfig(),
        controller=node.controller,
        config_view=ConfigView(1, options(), texts),
    )
    return RequestContext(cast(Any, services), "PLAINTEXT", "127.0.0.1", ("127.0.0.1", 9092))


def started(**options: Any) -> Node:
    """A node that leads and is registered."""
    node = Node(**options)
    node.controller.start(registration(directories=node.identity.directory_ids))
    node.log.sync()
    return node


def answer(node: Node, pending: Pending[Any]) -> Any:
    """What a pending answer comes to once everything is synced."""
    node.log.sync()
    assert pending.done
    return pending.value
