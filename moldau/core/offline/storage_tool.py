"""Formats and describes log directories, like `kafka-storage`."""

from __future__ import annotations

import os
import re
from collections.abc import Mapping
from typing import Any, NamedTuple

from moldau.core.base.clock import SystemClock
from moldau.core.base.errors import ConfigError, CorruptData
from moldau.core.base.files import OsFiles
from moldau.core.base.ids import random_uuid, uuid_from_text, uuid_text
from moldau.core.config.broker_config import CONTROLLER, BrokerConfig
from moldau.core.config.cluster_config import advertised_controllers, controller_listener
from moldau.core.config.node_config import parse_node_config
from moldau.core.log.file_names import CLEAN_SHUTDOWN_FILE, META_FILE, parse_partition_directory
from moldau.core.log.recovery.checkpoint_files import decode_meta_properties
from moldau.core.metadata import features
from moldau.core.metadata.decision import MetadataRecord
from moldau.core.metadata.formatter import StorageFormatter, prepare_directories
from moldau.core.metadata.image.metadata_image import MetadataImage
from moldau.core.metadata.security.scram import ScramUpsertion, decide_alteration
from moldau.core.quorum.voters import ReplicaKey, Voter, VoterEndpoint
from moldau.core.server.cluster.log_directories import create_formatter, log_dir_paths
from moldau.security.sasl.scram import SALT_BYTES, ScramMechanism, salted_password

COLUMNS = ("path", "state", "cluster_id", "node_id", "directory_id", "partitions", "bytes", "clean")
FORMATTED = "formatted"
ITERATIONS = 8192  # PBKDF2 iterations for the initial SCRAM users
PORT_MAX = 65535

_CONTROLLER = re.compile(r"(?P<id>\d+)@(?P<host>\[[^\]]+\]|[^:\[\]]+):(?P<port>\d+):(?P<directory>[\w-]+)", re.ASCII)


def random_id() -> str:
    return uuid_text(random_uuid(os.urandom(16)))


def directories_of(settings: Mapping[str, str]) -> list[str]:
    """Return the log directories in a broker's settings, including the metadata directory.

    Raise ConfigError if the settings are invalid.
    """
    paths, metadata_path = log_dir_paths(parse_node_config(settings).broker)
    return list(dict.fromkeys([*paths, metadata_path]))


def metadata_directory_of(settings: Mapping[str, str]) -> str:
    """Return the directory of the metadata log in a broker's settings. Raise ConfigError if they are invalid."""
    return log_dir_paths(parse_node_config(settings).broker)[1]


class InitialQuorum(NamedTuple):
    """The initial controller quorum, as in the flags of `kafka-storage format`. By default the settings decide."""

    standalone: bool = False
    initial_controllers: str = ""  # comma-separated ID@HOST:PORT:DIRECTORY_ID
    no_initial_controllers: bool = False


def format_directories(
    settings: Mapping[str, str],
    cluster_id: str,
    users: Mapping[str, str] | None = None,
    *,
    quorum: InitialQuorum | None = None,
    levels: Mapping[str, int] | None = None,
) -> None:
    """Format the log directories that are not formatted yet. Raise ConfigError or StorageError on failure.

    An empty `cluster_id` keeps the existing one. `users` maps initial SCRAM users to passwords; `levels` maps features
    to levels.
    """
    config = parse_node_config(settings).broker
    paths, metadata_path = log_dir_paths(config)
    formatter = create_formatter(config, OsFiles(), SystemClock(), os.urandom)
    formatter = formatter._replace(first=_credentials(users or {}), levels=levels or {})
    formatter = _with_quorum(formatter, config, quorum or InitialQuorum())
    if formatter.endpoint is None and not (cluster_id or config.cluster_id):
        raise ConfigError(
            "A node of a multi-node cluster needs the cluster id: pass the same -t ID on every node. "
            "`moldau storage random-uuid` generates one"
        )
    level = formatter.levels.get(features.KRAFT_VERSION)
    if level is not None and level != int(not config.quorum_voters):
        raise ConfigError(
            f"Cannot set kraft.version to {level}: it must be 0 if controller.quorum.voters is set, and 1 otherwise"
        )
    prepare_directories(formatter, paths, config.node_id, cluster_id or config.cluster_id, metadata_path)


def _with_quorum(formatter: StorageFormatter, config: BrokerConfig, quorum: InitialQuorum) -> StorageFormatter:
    """Apply the flags for the initial quorum to the formatter. Raise ConfigError if they conflict."""
    if sum(map(bool, quorum)) > 1:
        raise ConfigError("--standalone, --initial-controllers and --no-initial-controllers exclude each other")
    if config.quorum_voters and (quorum.standalone or quorum.initial_controllers):
        raise ConfigError(
            "You cannot specify controller.quorum.voters and format the node with --initial-controllers or "
            "--standalone. If you want to use dynamic quorum, please remove controller.quorum.voters and specify "
            "controller.quorum.bootstrap.servers instead."
        )
    if quorum.no_initial_controllers:
        return formatter._replace(endpoint=None)
    listener = controller_listener(config) or "CONTROLLER"
    if quorum.initial_controllers:
        return formatter._replace(endpoint=None, voters=parse_initial_controllers(quorum.initial_controllers, listener))
    if quorum.standalone:
        if CONTROLLER not in config.process_roles:
            raise ConfigError("You can only use --standalone on a controller.")
        address = next(iter(advertised_controllers(config)), None)
        if address is not None:
            return formatter._replace(endpoint=VoterEndpoint(address.name, address.host or "localhost", address.port))
    return formatter


def parse_initial_controllers(text: str, listener: str) -> tuple[Voter, ...]:
    """Parse comma-separated voters such as 1@host:9093:JEXY6aqzQY-32P5TStzaFg. Raise ConfigError if any is invalid."""
    voters: dict[int, Voter] = {}
    for part in text.split(","):
        match = _CONTROLLER.fullmatch(part.strip())
        if match is None:
            raise ConfigError(f"{part.strip()!r} is not a controller: write ID@HOST:PORT:DIRECTORY_ID")
        try:
            key = ReplicaKey(int(match["id"]), uuid_from_text(match["directory"]))
        except ValueError as error:
            raise ConfigError(f"{part.strip()!r} is not a controller: {error}") from error
        if key.id in voters or int(match["port"]) > PORT_MAX:
            raise ConfigError(f"{part.strip()!r} repeats a node id or has an invalid port")
        voters[key.id] = Voter(key, (VoterEndpoint(listener, match["host"].strip("[]"), int(match["port"])),))
    return tuple(voters[id] for id in sorted(voters))


def _credentials(users: Mapping[str, str]) -> list[MetadataRecord]:
    """Build the users' credential records for every SCRAM mechanism, as `kafka-storage format --add-scram` does."""
    records: list[MetadataRecord] = []
    for name, password in users.items():
        for mechanism in ScramMechanism:
            salt = os.urandom(SALT_BYTES)
            salted = salted_password(mechanism, password, salt, ITERATIONS)
            wanted = ScramUpsertion(name, mechanism, ITERATIONS, salt, salted)
            decision = decide_alteration(MetadataImage(), [], [wanted])
            refusal = decision.answer[name]
            if refusal is not None:
                raise ConfigError(refusal.message or refusal.code.name)
            records += decision.records
    return records


def describe(path: str) -> dict[str, Any]:
    """Return a table row with the state, identity and size of a log directory."""
    row: dict[str, Any] = dict.fromkeys(COLUMNS)
    row["path"] = path
    try:
        names = os.listdir(path)
        with open(f"{path}/{META_FILE}", "rb") as file:
            meta = decode_meta_properties(file.read())
    except FileNotFoundError:
        return {**row, "state": "not formatted" if os.path.isdir(path) else "missing"}
    except CorruptData as error:
        return {**row, "state": str(error)}
    partitions = [name for name in names if parse_partition_directory(name) is not None]
    return {
        **row,
        "state": FORMATTED,
        "cluster_id": meta.cluster_id,
        "node_id": meta.node_id,
        "directory_id": uuid_text(meta.directory_id),
        "partitions": len(partitions),
        "bytes": sum(_size(f"{path}/{name}") for name in partitions),
        "clean": CLEAN_SHUTDOWN_FILE in names,
    }


def _size(path: str) -> int:
    with os.scandir(path) as entries:
        return sum(entry.stat().st_size for entry in entries if entry.is_file())
