"""`serve --container`: the conventions of Apache Kafka's container image, so that only `image:` has to change.

Besides KAFKA_ variables, that image supports CLUSTER_ID, a server.properties mounted in /mnt/shared/config, and
listeners derived from the advertised ones. A container listens on all addresses: publishing its ports decides which are
reachable.
"""

from __future__ import annotations

import os
from collections.abc import Mapping

LISTENERS = "PLAINTEXT://0.0.0.0:9092"
METRICS_LISTENER = "0.0.0.0:9644"
DATA_DIR = "/var/lib/moldau"
MOUNTED = "/mnt/shared/config/server.properties"


def defaults(environment: Mapping[str, str]) -> dict[str, str]:
    found = {"listeners": LISTENERS, "moldau.metrics.listener": METRICS_LISTENER, "log.dirs": DATA_DIR}
    advertised = environment.get("MOLDAU_ADVERTISED_LISTENERS") or environment.get("KAFKA_ADVERTISED_LISTENERS")
    if advertised:
        found["listeners"] = wildcard_listeners(advertised)
    if environment.get("CLUSTER_ID"):
        found["moldau.cluster.id"] = environment["CLUSTER_ID"]
    return found


def files(given: tuple[str, ...], mounted: str = MOUNTED) -> tuple[str, ...]:
    """The config files of the command line, preceded by the mounted file if it exists."""
    return (mounted, *given) if os.path.isfile(mounted) else given


def wildcard_listeners(advertised: str) -> str:
    """Replace each host in `NAME://host:port,...` with the wildcard. Invalid entries are kept, to be rejected later."""
    found = []
    for each in advertised.split(","):
        name, _, address = each.strip().partition("://")
        _, colon, port = address.rpartition(":")
        found.append(f"{name}://0.0.0.0:{port}" if colon else each.strip())
    return ",".join(found)
