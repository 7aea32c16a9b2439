"""The image runs `moldau serve --container`, which follows the conventions of Apache Kafka's image.

- `KAFKA_...` variables are settings. Write `_` for `.`, `__` for `_`, and `___` for `-`. Values have the escapes of a
  properties file. Unknown variables are logged.
- JVM variables are ignored, and so are those that Kubernetes sets for a Service named `moldau` or `kafka`.
- `KAFKA_OPTS` can name a JAAS file with PLAIN users and the node's login: `-Djava.security.auth.login.config=FILE`.
- `CLUSTER_ID` is the cluster id of a new data directory.
- `/mnt/shared/config/server.properties` is read first, if it is mounted.
- Without `KAFKA_LISTENERS`, the broker listens on all addresses, at the advertised ports or at 9092.
- Without advertised listeners, the broker advertises the address that the client connected to. The published port must
  then equal the container's port.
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
