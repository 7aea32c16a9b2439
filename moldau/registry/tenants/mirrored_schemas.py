"""Copies a mirrored cluster's schemas into a tenant. The schemas keep their ids and versions.

The mirror copies the source's `_schemas` to `TENANT._schemas`. The leading registry keeps the tenant's schemas in sync
with that topic, and rejects other writes to those schemas. When the mirror is promoted, the registry copies any last
changes and makes the schemas writable.
"""

from __future__ import annotations

import logging
import threading
from functools import partial

from moldau.client.admin.configs import mirror_config_values
from moldau.client.admin.features import describe_features
from moldau.client.config import Connection
from moldau.client.errors import NotFound, Unreachable
from moldau.client.mirrors.mirror_admin import mirror_names, mirror_settings
from moldau.client.net.broker_pool import BrokerPool
from moldau.core.base.errors import MoldauError
from moldau.core.protocol.mirrors import MIRROR, PROMOTED, SCHEMAS_TOPIC
from moldau.core.protocol.stored.schemas import SchemasRecord, encode
from moldau.registry.changes.schema_changes import RegistryDecision
from moldau.registry.leader.election import LeaderElection
from moldau.registry.store.state import RegistryState
from moldau.registry.store.topic import RegistryView, SchemasTopic
from moldau.registry.tenants.decisions import TenantSchemaLimits, inside_tenant
from moldau.registry.tenants.directory import TenantDirectory
from moldau.registry.tenants.routing import key_of
from moldau.security.tenants.settings import TENANT_VERSION

logger = logging.getLogger("moldau.registry")

INTERVAL_S = 2.0
# The retry interval if the cluster refuses to list its mirrors. It is long, to avoid flooding the broker's log.
REJECTED_INTERVAL_S = 600.0
_MARKER_KEY = encode({"keytype": "NOOP", "mirror": True, "magic": 0})


def decide_copy(source: RegistryState | None, view: RegistryView, *, is_mirrored: bool) -> RegistryDecision:
    """Return the records that replace a tenant's schemas with the schemas in `source`.

    The records also update the tenant's `is_mirrored` flag. If `source` is None, the schemas stay as they are. Raise
    MoldauError if the tenant has registered its own schemas.
    """
    state = view.state
    records = []
    if source is not None:
        _require_no_own_schemas(state)
        present = state.contents()
        wanted = source.contents()
        records += [SchemasRecord(key.encode(), None) for key in present.keys() - wanted.keys()]
        for key, fields in wanted.items():
            # Compare the values without their `subject` field, because storing a record may add or remove that field.
            # The key already names the subject.
            if key not in present or {**present[key], "subject": ""} != {**fields, "subject": ""}:
                records.append(SchemasRecord(key.encode(), encode({**fields, "subject": key.name})))
    if state.is_mirrored != is_mirrored:
        records.append(SchemasRecord(_MARKER_KEY, encode({"mirrored": is_mirrored})))
    return RegistryDecision(records, None)


def _require_no_own_schemas(state: RegistryState) -> None:
    if not state.is_mirrored and state.subjects(deleted=True):
        raise MoldauError("it already has schemas. Delete them permanently, or run a registry with the tenant's login")


class MirroredSchemas:
    """Copies the schemas of mirrored tenants on a thread, while this registry leads."""

    def __init__(
        self, connection: Connection, topic: SchemasTopic, leadership: LeaderElection, limits: TenantSchemaLimits
    ) -> None:
        self._connection = connection
        self._topic = topic
        self._leadership = leadership
        self._limits = limits
        self._directory = TenantDirectory(connection)
        self._sources: dict[str, SchemasTopic] = {}  # by tenant name
        self._problems: dict[str, str] = {}  # the last logged problem of each tenant
        self._stops = threading.Event()
        self._thread = threading.Thread(target=self._run, name="mirrored-schemas", daemon=True)

    def start(self) -> None:
        self._thread.start()

    def close(self) -> None:
        self._stops.set()
        if self._thread.is_alive():
            self._thread.join()
        for source in self._sources.values():
            source.close()
        self._directory.close()

    def _run(self) -> None:
        """Copy the schemas periodically until `close`. The connections are kept until a request fails."""
        while not self._stops.is_set():
            try:
                with BrokerPool(self._connection) as brokers:
                    while not self._stops.wait(INTERVAL_S):
                        if self._leadership.leads:
                            self._copy_all(brokers)
            except MoldauError as error:
                logger.debug("cannot list the mirrors: %s", error)
                self._stops.wait(0 if isinstance(error, Unreachable | NotFound) else REJECTED_INTERVAL_S)
            except Exception:
                logger.exception("cannot copy the schemas of mirrored tenants")

    def _copy_all(self, brokers: BrokerPool) -> None:
        """Update the schemas of all mirrored tenants.

        A tenant that is still marked as mirrored is included, even if its mirror was deleted.
        """
        if not any(feature.name == TENANT_VERSION and feature.level for feature in describe_features(brokers)):
            return
        mirrors = [mirror_settings(brokers, name) for name in mirror_names(brokers)]
        active = {mirror.get("tenant") for mirror in mirrors if mirror["state"] != PROMOTED}
        unfinished = {key.name for key, state in list(self._topic.view.state.tenants.items()) if state.is_mirrored}
        for name in unfinished | {mirror["tenant"] for mirror in mirrors if mirror.get("tenant")}:
            try:
                self._copy(brokers, name, has_mirror=name in active)
            except MoldauError as error:
                if self._problems.get(name) != str(error):
                    logger.warning("tenant %s does not get the schemas in %s.%s: %s", name, name, SCHEMAS_TOPIC, error)
                self._problems[name] = str(error)
        for name in self._sources.keys() - active:
            self._sources.pop(name).close()

    def _copy(self, brokers: BrokerPool, name: str, *, has_mirror: bool) -> None:
        """Update one tenant's schemas. `has_mirror` says whether a mirror into the tenant is still active."""
        if (tenant := self._directory.named(name)) is None:
            return
        state = self._topic.view.state.of_tenant(key_of(tenant))
        topic = tenant.stored_name(SCHEMAS_TOPIC)
        if state.is_mirrored is False and not has_mirror:
            return
        mirror = mirror_config_values(brokers, [topic], MIRROR, skip_denied=False).get(topic)
        source = None
        if has_mirror and not mirror and (mirror is None or not state.is_mirrored):
            return  # the tenant's mirrors have not created the topic
        if mirror is not None:
            _require_no_own_schemas(state)
            if name not in self._sources:
                self._sources[name] = SchemasTopic(self._connection, topic)
                self._sources[name].start()
            self._sources[name].read_to_end(self._connection.timeout_s)
            source = self._sources[name].view.state
        decide = partial(decide_copy, source, is_mirrored=bool(mirror))
        write = partial(inside_tenant, key_of(tenant), self._limits, decide, by_mirror=True)
        if write(self._topic.view).records:
            self._leadership.write(write)
