"""Reads the status of mirrors for health checks and the console.

No mirrors are reported if the cluster runs Apache Kafka, or if the user may not list them.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Any, NamedTuple

from moldau.client.admin.metadata import ClusterState
from moldau.client.config import Connection
from moldau.client.diagnostics.connectivity import PROBE_TIMEOUT_S
from moldau.client.errors import NotFound, UnsupportedApi
from moldau.client.mirrors.mirror_admin import mirror_names, mirror_settings, mirror_status
from moldau.client.mirrors.status import status_document
from moldau.client.model import is_authorized
from moldau.client.net.broker_pool import BrokerPool
from moldau.core.base.errors import KafkaError, MoldauError, some_of
from moldau.core.protocol.mirrors import mirror_config
from moldau.security.acl import AclOperation


class UnhealthyMirror(NamedTuple):
    """A mirror with its first problem, and the next step for that problem."""

    name: str
    problem: str
    next_step: str


def may_see_mirrors(state: ClusterState, *, in_tenant: bool) -> bool:
    """Return whether the user may read the status of mirrors. A denied request would appear in the audit log."""
    return not in_tenant and is_authorized(state.operations, AclOperation.DESCRIBE_CONFIGS)


def visible_mirrors(brokers: BrokerPool) -> list[str]:
    """Return the names of all mirrors, or no names if the cluster rejects the request."""
    with suppress(UnsupportedApi, KafkaError):
        return mirror_names(brokers)
    return []


def mirror_documents(brokers: BrokerPool) -> list[dict[str, Any]]:
    """Return the `status_document` of each mirror that the user may see."""
    documents = []
    for name in visible_mirrors(brokers):
        with suppress(NotFound):  # the mirror has just been deleted
            config = mirror_config(mirror_settings(brokers, name))
            documents.append(status_document(name, config, mirror_status(brokers, name)))
    return documents


def unhealthy_among(documents: Iterable[Mapping[str, Any]]) -> list[UnhealthyMirror]:
    """Return a summary of each status document that has a problem."""
    mirrors = []
    for document in (document for document in documents if document["problems"]):
        name = document["name"]
        first, *others = document["problems"]
        text = first["problem"] + (f" ({some_of(first['partitions'])})" if first["partitions"] else "")
        text += f"; `moldau mirror status {name}` shows {len(others)} more" if others else ""
        mirrors.append(UnhealthyMirror(name, text, first["next_step"] or f"see `moldau mirror status {name}`"))
    return mirrors


def unhealthy_mirrors(connection: Connection) -> list[UnhealthyMirror]:
    """Return the mirrors that have a problem. Ignore connection errors, because other checks report them."""
    with suppress(MoldauError, OSError), BrokerPool(connection.with_timeout_at_most(PROBE_TIMEOUT_S)) as brokers:
        return unhealthy_among(mirror_documents(brokers))
    return []
