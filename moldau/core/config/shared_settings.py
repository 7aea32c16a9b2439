"""Defines and compares the static settings that all nodes of a cluster should have in common.

A joining node copies these settings, and `moldau doctor` compares them. A newly added setting is shared by default. The
exceptions are secrets, per-broker settings, and the patterns in `OF_ONE_MACHINE`. This module does no I/O.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from fnmatch import fnmatchcase

from moldau.core.base.defaults import SETTING, set_problem
from moldau.core.base.options import PER_BROKER
from moldau.core.config.node_config import options, supplied_settings
from moldau.core.config.sasl_config import listener_options
from moldau.core.config.tls_config import LISTENER_PREFIX
from moldau.core.metadata.configs.config_view import SYNONYM_KEYS, display_value

OF_ONE_MACHINE = (
    # Identity and roles
    "node.id",
    "moldau.cluster.id",
    "process.roles",
    "broker.rack",
    "moldau.rejoin.enable",
    "controller.quorum.voters",
    "controller.quorum.bootstrap.servers",
    "controller.quorum.auto.join.enable",
    # Listeners
    "*listeners",
    "*.listener",
    "*.listener.name",
    "*.listener.names",
    "listener.security.protocol.map",
    "security.inter.broker.protocol",
    # Paths, and the files there
    "*.dir",
    "*.dirs",
    "ssl.keystore.*",
    "ssl.truststore.*",
    "moldau.console.config",
    "moldau.auto.format.enable",
    # Memory, processors and the operating system
    "log.cleaner.dedupe.buffer.size",
    "log.cleaner.io.buffer.size",
    "log.cleaner.threads",
    "moldau.recoder.*",
    "moldau.*.budget.bytes",
    "moldau.*.memory.bytes",
    "moldau.*.cache.bytes",
    "moldau.log.pending.bytes.max",
    "moldau.connections.reserved.descriptors",
    "moldau.event.loop",
    "moldau.log.sync.*",
    # Output
    "moldau.log.format",
    "moldau.log.level",
)

# Maps each value of a setting to the ids of the nodes that use it. The key None means that there is neither a value nor
# a default.
NodesByValue = dict[str | None, list[int]]


def is_shared(name: str) -> bool:
    """Return whether all nodes should agree on a setting. Secrets and unknown settings are excluded."""
    option = options().get(name) or listener_options([name]).get(name)
    if option is None or option.secret or option.update == PER_BROKER:
        return False
    return not any(fnmatchcase(option.key, pattern) for pattern in OF_ONE_MACHINE)


def is_set(name: str, settings: Mapping[str, str]) -> bool:
    """Return whether a setting is present in any unit, such as log.retention.hours for log.retention.ms."""
    return bool(in_any_unit(name, settings))


def in_any_unit(name: str, settings: Mapping[str, str]) -> dict[str, str]:
    """Return the entries of `settings` that set `name` or one of its variants in another unit."""
    return {synonym: settings[synonym] for synonym in SYNONYM_KEYS.get(name, (name,)) if synonym in settings}


def compare(static: Mapping[int, Mapping[str, str]], hiding: Collection[int] = ()) -> dict[str, NodesByValue]:
    """Return `{setting: {value: node ids}}` for each shared setting that at least one node sets.

    `static` holds the settings by node id. `hiding` lists the nodes whose per-listener settings are unknown.
    """
    known = options()
    # A node of a later release may have a set that this one does not know.
    supplied = {
        node: {} if set_problem(settings.get(SETTING, "")) else supplied_settings(settings)
        for node, settings in static.items()
    }
    compared: dict[str, NodesByValue] = {}
    for name in sorted(filter(is_shared, {name for settings in static.values() for name in settings})):
        option = known.get(name) or listener_options([name])[name]
        default = None if option.nullable or name not in known else option.text(option.default)
        for node, settings in sorted(static.items()):
            if name not in known and name not in settings and (node in hiding or not _has_listener_of(name, settings)):
                continue
            value = display_value(option, settings[name]) if name in settings else supplied[node].get(name, default)
            compared.setdefault(name, {}).setdefault(value, []).append(node)
    return compared


def _has_listener_of(name: str, settings: Mapping[str, str]) -> bool:
    """Return whether a per-listener setting is for one of the node's listeners."""
    listener = name.removeprefix(LISTENER_PREFIX).partition(".")[0]
    return any(entry.strip().lower().startswith(f"{listener}://") for entry in settings.get("listeners", "").split(","))


def broker_listeners(settings: Mapping[str, str]) -> list[str]:
    """Return the names of the listeners that a node opens for clients and other brokers."""
    of_controller = settings.get("controller.listener.names", "").upper().replace(",", " ").split()
    entries = (settings.get("listeners") or "PLAINTEXT://").upper().replace(",", " ").split()
    return [name for entry in entries if (name := entry.partition("://")[0]) not in of_controller]


def agreed(compared: Mapping[str, NodesByValue]) -> dict[str, str]:
    """Return the settings that have the same value on all nodes."""
    return {
        name: value for name, values in compared.items() if len(values) == 1 for value in values if value is not None
    }


def differences(compared: Mapping[str, NodesByValue]) -> dict[str, str]:
    """Return a description of each setting that differs between nodes, by its name."""
    return {
        name: f"{name} is "
        + " but ".join(f"{value or 'not set'} on node {', '.join(map(str, nodes))}" for value, nodes in values.items())
        for name, values in compared.items()
        if len(values) > 1
    }
