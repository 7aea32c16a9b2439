"""The defaults of `moldau serve --container`, which follow the conventions of Apache Kafka's image.

The broker listens on all addresses, at the advertised ports or at 9092. `CLUSTER_ID` sets the cluster id of a new data
directory. A mounted server.properties is read before the other config files.
"""

from __future__ import annotations

import os
from collections.abc import Mapping

LISTENERS = "PLAINTEXT://0.0.0.0:9092"
METRICS_LISTENER = "0.0.0.0:9644"
DATA_DIR = "/var/lib/moldau"
MOUNTED = "/mnt/shared/config/server.properties"


def defaults(environment: Mapping[str, str]) -> dict[str, str]:
    """Return the default broker settings for a container with these environment variables."""
    settings = {"listeners": LISTENERS, "moldau.metrics.listener": METRICS_LISTENER, "log.dirs": DATA_DIR}
    advertised = environment.get("MOLDAU_ADVERTISED_LISTENERS") or environment.get("KAFKA_ADVERTISED_LISTENERS")
    if advertised:
        settings["listeners"] = wildcard_listeners(advertised)
    if environment.get("CLUSTER_ID"):
        settings["moldau.cluster.id"] = environment["CLUSTER_ID"]
    return settings


def files(given: tuple[str, ...], mounted: str = MOUNTED) -> tuple[str, ...]:
    """Return the config files of the command line, preceded by the mounted file if it exists."""
    return (mounted, *given) if os.path.isfile(mounted) else given


def wildcard_listeners(advertised: str) -> str:
    """Replace each host in `NAME://host:port,...` with the wildcard. Invalid entries are kept, to be rejected later."""
    listeners = []
    for listener in advertised.split(","):
        name, _, address = listener.strip().partition("://")
        _, colon, port = address.rpartition(":")
        listeners.append(f"{name}://0.0.0.0:{port}" if colon else listener.strip())
    return ",".join(listeners)
