"""Mirrors one test cluster into another, and promotes the copy.

Each function takes the cluster that has the mirror, as an address or as a `Connection` with a login.
"""

from __future__ import annotations

from collections.abc import Mapping

from moldau.client.config import Connection
from moldau.client.mirrors.cluster_control import ClusterMirrorControl
from moldau.client.mirrors.mirror_admin import create_mirror
from moldau.client.mirrors.promotion import promote
from moldau.client.mirrors.status import MirrorStatus
from tests.support.waiting import TIMEOUT_S, wait_until

NAME = "old"


def mirror_control(target: str | Connection, name: str = NAME) -> ClusterMirrorControl:
    """Return a context manager that reads a mirror's status and changes its settings."""
    return ClusterMirrorControl(Connection(target, {}) if isinstance(target, str) else target, name, TIMEOUT_S)


def start_mirror(
    target: str | Connection, source: str, settings: Mapping[str, str] | None = None, *, name: str = NAME
) -> None:
    """Create a mirror of the cluster at the address `source`, with a short interval."""
    with mirror_control(target, name) as control:
        create_mirror(
            control.brokers, name, {"bootstrap.servers": source, "sync.interval.ms": "200", **(settings or {})}
        )


def wait_until_caught_up(target: str | Connection, *, name: str = NAME) -> MirrorStatus:
    """Wait until the mirror has everything that the source has now. Transactions may still be open."""
    with mirror_control(target, name) as control:
        check = control.unique_text()
        control.alter({"check": check})

        def missing() -> list[str]:
            return [reason for reason in control.status().missing(check) if "a transaction is open" not in reason]

        wait_until(lambda: not missing(), f"mirror {name} has caught up", state=missing)
        return control.status()


def promote_mirror(target: str | Connection, *, force: bool = False, name: str = NAME) -> MirrorStatus:
    """Promote a mirror without a quiet time, and return its last status before the topics became writable."""
    with mirror_control(target, name) as control:
        return promote(control, force=force, quiet_s=0)
