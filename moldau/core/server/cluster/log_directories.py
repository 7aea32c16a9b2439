"""Checks, formats and opens a node's log directories at startup.

A directory with a disk fault starts offline while the others serve. Startup fails if the metadata log directory, or
every directory, is unusable.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Callable

from moldau.core.base.clock import Clock
from moldau.core.base.errors import StorageError
from moldau.core.base.files import Files
from moldau.core.config.broker_config import BrokerConfig
from moldau.core.config.cluster_config import advertised_controllers, bootstraps_quorum
from moldau.core.log.log_dirs.log_directory import LogDirectory
from moldau.core.log.log_dirs.log_manager import LogManager
from moldau.core.log.log_dirs.startup import DirectoryInUse
from moldau.core.metadata.brokers.log_directories import leaderless_in_offline_dirs
from moldau.core.metadata.formatter import StorageFormatter, StorageIdentity, prepare_directories
from moldau.core.metadata.image.metadata_image import MetadataImage
from moldau.core.quorum.voters import VoterEndpoint

NAMED_PARTITIONS_MAX = 5

log = logging.getLogger("moldau.server")


def log_dir_paths(config: BrokerConfig) -> tuple[list[str], str]:
    """Return the absolute log directories and the metadata log directory, which may be among them."""
    paths = [os.path.abspath(path) for path in config.log_dirs]
    return paths, os.path.abspath(config.metadata_log_dir) if config.metadata_log_dir else paths[0]


def create_formatter(
    config: BrokerConfig, files: Files, clock: Clock, random: Callable[[int], bytes]
) -> StorageFormatter:
    """Create the storage formatter, with this node as the first voter if it starts a new quorum."""
    if not bootstraps_quorum(config):
        return StorageFormatter(files, clock, random, None)
    # A single node may have no controller listener; its voter endpoint is then unused.
    first = next(iter(advertised_controllers(config)), None) or config.endpoints()[0]._replace(name="CONTROLLER")
    return StorageFormatter(files, clock, random, VoterEndpoint(first.name, first.host or "localhost", first.port))


def open_directories(
    config: BrokerConfig, formatter: StorageFormatter, make: Callable[[str], LogDirectory]
) -> tuple[LogManager, StorageIdentity]:
    """Format the log directories if necessary, and open them. A faulty data directory starts offline.

    Raise ConfigError or StorageError if the node cannot start. The directories are then closed again.
    """
    paths, metadata_path = log_dir_paths(config)
    formatter = formatter._replace(automatic=True, forbidden=_why_not_format(config, formatter.files))
    identity = prepare_directories(formatter, paths, config.node_id, config.cluster_id, metadata_path)
    _write_format_marker(config, formatter.files, identity.cluster_id)
    by_path = {path: make(path) for path in dict.fromkeys([metadata_path, *paths])}
    for path, directory in by_path.items():
        directory.siblings = [other for other in paths if other != path]
    problems = dict(zip(paths, identity.problems, strict=True))
    directories = LogManager([by_path[path] for path in paths], by_path[metadata_path])
    try:
        for path, directory in by_path.items():
            _open(directory, problems.get(path, ""), needed=path == metadata_path)
        if not directories.online:
            raise StorageError("no log dir can be used: " + "; ".join(failed.problem for failed in directories.all))
        directories.check_duplicates()
    except StorageError:
        for directory in by_path.values():
            directory.close()
        raise
    return directories, identity


def _why_not_format(config: BrokerConfig, files: Files) -> str:
    """Return why an empty directory must not be formatted automatically, or "" if it may be."""
    if not config.auto_format:
        return (
            "moldau.auto.format.enable is false. For a new node or a replaced disk, run `moldau storage format`, or "
            "start once with that setting true (Helm: --set storage.format=always)"
        )
    if config.format_marker_dir and files.exists(_format_marker(config)):
        return f"This node had data before. If its disk was replaced, remove {_format_marker(config)} and start again"
    return ""


def _format_marker(config: BrokerConfig) -> str:
    """Return the path of the format marker. This file shows that the node has been formatted before."""
    return os.path.abspath(f"{config.format_marker_dir}/node-{config.node_id}")


def _write_format_marker(config: BrokerConfig, files: Files, cluster_id: str) -> None:
    """Record that this node has data, in a marker file that is kept outside the data disk.

    If the data disk is lost, the marker keeps the node from silently formatting an empty directory.
    """
    path = _format_marker(config)
    try:
        if config.format_marker_dir and not files.exists(path):
            files.make_directory(os.path.dirname(path))
            files.write_file(path, f"cluster.id={cluster_id}\n".encode())
    except OSError as error:
        raise StorageError(f"moldau.auto.format.marker.dir: {path} cannot be written: {error}") from error


def warn_about_missing_log_dirs(image: MetadataImage, node_id: int) -> None:
    """Warn about partitions that are offline because their log directory is missing."""
    missing = leaderless_in_offline_dirs(image, node_id)
    if missing:
        named = ", ".join(missing[:NAMED_PARTITIONS_MAX]) + (", ..." if len(missing) > NAMED_PARTITIONS_MAX else "")
        log.warning(
            "%d partitions are offline because their log directory is missing: %s. If it is lost for good, `moldau "
            "cluster elect --unclean` elects new leaders; records may be lost",
            len(missing),
            named,
        )


def _open(directory: LogDirectory, problem: str, *, needed: bool) -> None:
    """Open a log directory, or mark it offline if it has a problem.

    If opening fails and the directory is `needed`, or another process is using it, raise the error instead.
    """
    if not problem:
        try:
            directory.open()
        except DirectoryInUse:
            raise
        except StorageError as error:
            if needed:
                raise
            problem = str(error)
    if problem:
        directory.mark_offline(problem)
