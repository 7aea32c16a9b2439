"""Derives each broker's settings for `moldau serve --brokers N` from the settings of a single broker.

Ports are counted up from the configured listener port. For example:

    9092        the bootstrap port, which all brokers share
    9093        the controller, on loopback unless a controller listener is configured
    9094, ...   each broker's own port; advertised ports shift by the same amount

Node ids and metrics ports are consecutive. The first broker uses the configured directories, so that a former single
broker keeps its data. The other brokers append their node id, as in `DIR-2`.

Only the first broker is a controller, because several controllers on one machine would fail together. The brokers share
one `broker.rack`, so that replicas are spread over machines if more machines join.
"""

from __future__ import annotations

import os
import socket
from collections.abc import Mapping
from typing import NamedTuple

from moldau.core.base.errors import ConfigError, CorruptData
from moldau.core.base.files import OsFiles
from moldau.core.base.ids import random_uuid, uuid_text
from moldau.core.config.broker_config import (
    BROKER,
    CONTROLLER,
    PLAINTEXT,
    WILDCARDS,
    BrokerConfig,
    ListenerAddress,
    metrics_endpoint,
)
from moldau.core.config.cluster_config import (
    BOOTSTRAP,
    MIRROR_KEY_DIR,
    default_advertised_host,
    inter_broker_listener,
)
from moldau.core.config.node_config import parse_node_config
from moldau.core.log.file_names import META_FILE, partition_directory
from moldau.core.log.recovery.checkpoint_files import MetaProperties, decode_meta_properties
from moldau.core.server.cluster.log_directories import log_dir_paths
from moldau.core.server.cluster.stored_metadata import stored_image

BROKERS_MAX = 256
SHARED = "moldau.shared.listeners"
CONTROLLERS = "CONTROLLER"
PROTOCOLS = "listener.security.protocol.map"


def multi_broker_settings(settings: Mapping[str, str], count: int, cluster_id: str) -> list[dict[str, str]]:
    """Return the settings of `count` brokers on this machine, in node id order.

    Raise ConfigError if `settings` are not suitable for several brokers.
    """
    if not 1 <= count <= BROKERS_MAX:
        raise ConfigError(f"--brokers is {count}: expected a number from 1 to {BROKERS_MAX}")
    configs = parse_node_config(settings)
    config = configs.broker
    if BROKER not in config.process_roles:
        raise ConfigError("--brokers needs the broker role, but process.roles is controller only")
    shared = config.endpoints()
    if any(endpoint.port == 0 for endpoint in shared):
        raise ConfigError("--brokers needs a listener with a fixed port: the other ports are derived from it")
    common = {
        "broker.rack": socket.gethostname(),
        "inter.broker.listener.name": inter_broker_listener(config, configs.cluster),
        **settings,
        "moldau.cluster.id": cluster_id,
        SHARED: ",".join(map(str, shared)),
    }
    controllers = _controllers(config, shared[0])
    brokers = [_broker_settings(config, common, controllers, number) for number in range(count)]
    _check_ports(brokers, shared)
    return brokers


def _controllers(config: BrokerConfig, first: ListenerAddress) -> list[ListenerAddress]:
    """Return this machine's controller listeners, or an empty list if the controllers run elsewhere.

    The default listener is on loopback. With TLS or SASL there is no default, and ConfigError is raised instead.
    """
    if CONTROLLER not in config.process_roles:
        return []
    named = config.controller_endpoints()
    if not named and any(config.protocol(endpoint.name) != PLAINTEXT for endpoint in config.endpoints()):
        raise ConfigError(
            "--brokers with TLS or SASL needs a controller listener: add CONTROLLER://HOST:PORT to listeners, "
            "controller.listener.names=CONTROLLER, and its protocol to listener.security.protocol.map"
        )
    return named or [ListenerAddress(CONTROLLERS, "127.0.0.1", first.port + 1)]


def _broker_settings(
    config: BrokerConfig, common: Mapping[str, str], controllers: list[ListenerAddress], number: int
) -> dict[str, str]:
    """Return the settings of one broker on this machine. `number` counts from 0."""
    node_id = config.node_id + number
    endpoints = [endpoint._replace(port=endpoint.port + 2 + number) for endpoint in config.endpoints()]
    advertised = config.advertised()
    places = [
        ListenerAddress(address.name, _reachable(config, advertised.get(address.name, address)), port)
        for address in endpoints
        for port in [advertised[address.name].port + 2 + number if address.name in advertised else address.port]
    ]
    listeners = endpoints if number else [*endpoints, *controllers]
    if not number:
        places += [
            address
            for address in config.advertised_endpoints()
            if address.name in {controller.name for controller in controllers}
        ]
    settings = {
        **common,
        "node.id": str(node_id),
        "process.roles": ",".join(config.process_roles) if not number else BROKER,
        "listeners": ",".join(map(str, listeners)),
        "advertised.listeners": ",".join(map(str, places)),
    }
    if controllers and not config.controller_listener_names and PROTOCOLS in common:
        settings[PROTOCOLS] = f"{common[PROTOCOLS]},{CONTROLLERS}:{PLAINTEXT}"
    if controllers:
        settings["controller.listener.names"] = ",".join(config.controller_listener_names) or CONTROLLERS
        if number and not config.quorum_voters and not config.quorum_bootstrap_servers:
            settings[BOOTSTRAP] = str(controllers[0]._replace(host=_reachable(config, controllers[0]))).partition(
                "://"
            )[2]
    if number:
        settings |= _unshared_settings(config, common, node_id, number)
    return settings


def _reachable(config: BrokerConfig, endpoint: ListenerAddress) -> str:
    """Return the host to advertise for an endpoint, replacing a wildcard with the default host."""
    return default_advertised_host(config) if endpoint.host in WILDCARDS else endpoint.host


def _unshared_settings(config: BrokerConfig, common: Mapping[str, str], node_id: int, number: int) -> dict[str, str]:
    """Return separate directories and ports for an additional broker, and disable its console."""
    settings = {
        "moldau.console.listener": "",
        MIRROR_KEY_DIR: common.get(MIRROR_KEY_DIR) or common.get("metadata.log.dir") or config.log_dirs[0],
        "log.dirs": ",".join(_sibling(path, node_id) for path in config.log_dirs),
    }
    for key in ("metadata.log.dir", "moldau.audit.dir"):
        if common.get(key):
            settings[key] = f"{os.path.abspath(common[key])}-{node_id}"
    metrics = metrics_endpoint(config)
    if metrics is not None and metrics.port:
        moved = metrics._replace(port=metrics.port + number)
        settings["moldau.metrics.listener"] = str(moved).partition("://")[2]
    return settings


def cluster_id_of(config: BrokerConfig) -> str:
    """Return the cluster id from the settings or the first broker's directory, or generate a new id.

    Raise ConfigError if the directory's meta.properties cannot be read.
    """
    if config.cluster_id:
        return config.cluster_id
    for path in config.log_dirs:
        meta = _meta(path)
        if meta is not None:
            return meta.cluster_id
    return uuid_text(random_uuid(os.urandom(16)))


class OmittedBroker(NamedTuple):
    """A broker that would not be started although it owns a partition."""

    broker_id: int
    path: str
    partition: str


def find_omitted_broker(config: BrokerConfig, count: int) -> OmittedBroker | None:
    """Find a broker that has partitions but would not run if only `count` brokers were started.

    Return the broker with the highest id, or None if there is none. Raise ConfigError if a meta.properties file cannot
    be read. The answer comes from the metadata, because directories are unreliable: an empty partition has no directory
    yet, and a moved partition may have left its directory behind.
    """
    places = {
        id: path
        for id in range(config.node_id + count, config.node_id + BROKERS_MAX)
        for path in [f"{os.path.abspath(config.log_dirs[0])}-{id}"]
        if (meta := _meta(path)) is not None and meta.node_id == id
    }
    if not places:
        return None
    topics = stored_image(OsFiles(), log_dir_paths(config)[1]).topics_by_name.values()
    held = {
        replica: partition_directory(topic.name, index)
        for topic in topics
        for index, partition in enumerate(topic.partitions)
        for replica in partition.replicas
    }
    last = max(places.keys() & held.keys(), default=None)
    return None if last is None else OmittedBroker(last, places[last], held[last])


def check_no_broker_omitted(config: BrokerConfig, count: int) -> None:
    """Raise ConfigError if a broker that still owns partitions would not be started."""
    omitted = find_omitted_broker(config, count)
    if omitted is not None:
        raise ConfigError(
            f"--brokers {count} leaves out broker {omitted.broker_id}, but {omitted.path} holds {omitted.partition}: "
            "move its partitions to the other brokers first, or start with "
            f"--brokers {omitted.broker_id - config.node_id + 1}"
        )


def _meta(path: str) -> MetaProperties | None:
    """Read a directory's meta.properties. Return None if it is missing, and raise ConfigError if damaged."""
    try:
        with open(f"{path}/{META_FILE}", "rb") as file:
            return decode_meta_properties(file.read())
    except FileNotFoundError:
        return None
    except (OSError, CorruptData) as error:
        raise ConfigError(f"{path}/{META_FILE}: {error}") from None


def _check_ports(brokers: list[dict[str, str]], shared: list[ListenerAddress]) -> None:
    """Raise ConfigError if two listeners on this machine would need the same port."""
    ports = [endpoint.port for endpoint in shared]
    for settings in brokers:
        config = parse_node_config(settings).broker
        ports += [endpoint.port for endpoint in (*config.endpoints(), *config.controller_endpoints())]
    twice = sorted({port for port in ports if ports.count(port) > 1})
    if twice:
        raise ConfigError(
            f"--brokers {len(brokers)}: port {twice[0]} would be needed twice. Each listener needs the "
            f"{len(brokers) + 1} ports after its own"
        )


def _sibling(directory: str, node_id: int) -> str:
    """Return the log directory of an additional broker, which is DIRECTORY-ID.

    If the absolute path contains a comma, return a relative path, because commas separate the entries of log.dirs.
    """
    path = f"{os.path.abspath(directory)}-{node_id}"
    return os.path.relpath(path) if "," in path else path
