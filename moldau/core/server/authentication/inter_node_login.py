"""The TLS and SASL credentials with which this node connects to other nodes.

As in Kafka, a listener name has the same settings on every node. The credentials are the `username` and `password` in
the listener's JAAS configuration.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

from moldau.core.base.errors import ConfigError
from moldau.core.config.broker_config import SASL_PLAINTEXT, SASL_SSL, SSL, BrokerConfig
from moldau.core.config.cluster_config import (
    ClusterConfig,
    controller_listener,
    inter_broker_listener,
    is_multi_node,
)
from moldau.core.config.sasl_config import SCRAM
from moldau.core.config.tls_config import LISTENER_PREFIX, client_tls_settings
from moldau.core.metadata.security.scram import ScramLogin
from moldau.core.net.network_client import NodeLogin
from moldau.core.server.authentication.tls_context import make_client_context
from moldau.security.sasl.jaas import jaas_options
from moldau.security.sasl.sasl_client import MECHANISMS


def login_at(listener: str, given: Mapping[str, str], config: BrokerConfig, cluster: ClusterConfig) -> NodeLogin:
    """Return this node's credentials for logging in to other nodes on the given listener.

    Raise ConfigError if the SASL mechanism is unsupported or the credentials are missing.
    """
    protocol = config.protocol(listener)
    tls = None
    if protocol in (SSL, SASL_SSL):
        settings = client_tls_settings(given, listener)
        tls = lambda: make_client_context(settings)  # noqa: E731
    if protocol not in (SASL_PLAINTEXT, SASL_SSL):
        return NodeLogin(tls)
    to_controllers = listener in {name.upper() for name in config.controller_listener_names}
    mechanism = cluster.controller_mechanism if to_controllers else cluster.inter_broker_mechanism
    key = "sasl.mechanism.controller.protocol" if to_controllers else "sasl.mechanism.inter.broker.protocol"
    if mechanism not in MECHANISMS:
        raise ConfigError(f"{key} is {mechanism}, but nodes can log in to each other only with {', '.join(MECHANISMS)}")
    jaas = f"{LISTENER_PREFIX}{listener.lower()}.{mechanism.lower()}.sasl.jaas.config"
    options = jaas_options(given.get(jaas, ""))
    if not options.get("username") or not options.get("password"):
        raise ConfigError(f"{jaas} needs a username and a password: this node logs in to other nodes with them")
    return NodeLogin(tls, mechanism, options["username"], options["password"])


def node_principals(given: Mapping[str, str], config: BrokerConfig, cluster: ClusterConfig) -> dict[str, str]:
    """Return this node's SASL principal ("" if it has none) for each listener that nodes connect to."""
    return {name: login.user and f"User:{login.user}" for name, login in _own_logins(given, config, cluster).items()}


def scram_logins(given: Mapping[str, str], config: BrokerConfig, cluster: ClusterConfig) -> dict[str, ScramLogin]:
    """Return this node's SCRAM credentials by listener name."""
    return {
        name: ScramLogin(login.user, SCRAM[login.mechanism], login.password)
        for name, login in _own_logins(given, config, cluster).items()
        if login.mechanism in SCRAM
    }


def _own_logins(given: Mapping[str, str], config: BrokerConfig, cluster: ClusterConfig) -> dict[str, NodeLogin]:
    """Return this node's credentials for the controller listener and the inter-broker listener."""
    logins = {}
    for name in filter(None, (controller_listener(config), inter_broker_listener(config, cluster))):
        try:
            logins[name] = login_at(name, given, config, cluster)
        except ConfigError:  # a single node needs no login
            logins[name] = NodeLogin()
    return logins


def inter_node_logins(
    given: Mapping[str, str], config: BrokerConfig, cluster: ClusterConfig
) -> Callable[[str], NodeLogin]:
    """Return a function that maps a listener name to this node's credentials for that listener.

    In a multi-node cluster, raise ConfigError immediately if required credentials are missing.
    """
    if is_multi_node(config):
        for name in filter(None, (controller_listener(config), inter_broker_listener(config, cluster))):
            login_at(name, given, config, cluster)
    return lambda listener: login_at(listener.upper(), given, config, cluster)
