"""Copies a mirrored cluster's schemas into a tenant. The schemas keep their ids and versions.

The mirror copies the source's `_schemas` to `TENANT._schemas`. The leading registry keeps the tenant's schemas in sync
with that topic, and rejects other writes to those schemas. When the mirror is promoted, the registry copies any last
changes and makes the schemas writable.

A mirror of selected topics keeps its copy outside the tenant, and the tenant gets only a selection of the schemas.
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
from moldau.core.base.errors import KafkaError, MoldauError
from moldau.core.protocol.mirrors import (
    MIRROR,
    PROMOTED,
    SCHEMAS_TOPIC,
    MirrorConfig,
    is_selected,
    mirror_config,
    private_schemas_topic,
    selects_schemas,
)
from moldau.registry.changes.schema_changes import RegistryDecision
from moldau.registry.leader.election import LeaderElection
from moldau.registry.store.records import SchemasRecord, encode
from moldau.registry.store.state import RegistryState
from moldau.registry.store.topic import RegistryView, SchemasTopic
from moldau.registry.tenants.decisions import TenantSchemaLimits, inside_tenant
from moldau.registry.tenants.directory import TenantDirectory
from moldau.registry.tenants.routing import key_of
from moldau.registry.tenants.selected_copy import SelectedCopy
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
    state, records = view.state, []
    if source is not None:
        _require_no_own_schemas(state)
        present, wanted = state.contents(), source.contents()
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
        self._connection, self._topic, self._leadership, self._limits = connection, topic, leadership, limits
        self._directory = TenantDirectory(connection)
        self._sources: dict[str, SchemasTopic] = {}  # by tenant name
        self._selected: dict[str, SelectedCopy] = {}  # by tenant name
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
        mirrors = {name: mirror_config(mirror_settings(brokers, name)) for name in mirror_names(brokers)}
        active = {mirror.tenant for mirror in mirrors.values() if mirror.state != PROMOTED}
        unfinished = {key.name for key, state in list(self._topic.view.state.tenants.items()) if state.is_mirrored}
        for name in unfinished | {mirror.tenant for mirror in mirrors.values() if mirror.tenant}:
            try:
                self._copy(brokers, name, {key: mirror for key, mirror in mirrors.items() if mirror.tenant == name})
            except MoldauError as error:
                if self._problems.get(name) != str(error):
                    logger.warning("tenant %s does not get its mirrored schemas: %s", name, error)
                self._problems[name] = str(error)
        for name in self._sources.keys() - active:
            self._sources.pop(name).close()
        for name in self._selected.keys() - active - unfinished:
            del self._selected[name]

    def _copy(self, brokers: BrokerPool, name: str, mirrors: dict[str, MirrorConfig]) -> None:
        """Update one tenant's schemas. `mirrors` has the mirrors into the tenant, including promoted ones."""
        if (tenant := self._directory.named(name)) is None:
            return
        state = self._topic.view.state.of_tenant(key_of(tenant))
        has_mirror = any(mirror.state != PROMOTED for mirror in mirrors.values())
        if state.is_mirrored is False and not has_mirror:
            return
        topics = [tenant.stored_name(SCHEMAS_TOPIC)]
        private = private_schemas_topic(name, tenant.id)
        writers = [mirror for mirror in mirrors.values() if is_selected(mirror, SCHEMAS_TOPIC)]
        if all(map(selects_schemas, writers)) and (writers or name in self._selected):
            topics.insert(0, private)
        topic, mirror = _find_copy(brokers, topics)
        if has_mirror and not mirror and (mirror is None or not state.is_mirrored):
            return  # the tenant's mirrors have not created the topic
        source = None
        if mirror is not None:
            _require_no_own_schemas(state)
            source = self._read(name, topic)
            # A copy inside the tenant is not narrowed, because the tenant can read all of it anyway.
            if topic == private:
                selected = self._selected.setdefault(name, SelectedCopy(self._connection, tenant))
                selected.update(
                    brokers, _with_same_source(mirrors, [mirrors[mirror]] if mirror in mirrors else writers)
                )
                source = selected.wanted(source, state)
        elif not mirrors:
            logger.warning("tenant %s may lack its source's latest schemas, because its mirror was deleted", name)
        decide = partial(decide_copy, source, is_mirrored=bool(mirror))
        write = partial(inside_tenant, key_of(tenant), self._limits, decide, by_mirror=True)
        if write(self._topic.view).records:
            self._leadership.write(write)

    def _read(self, tenant: str, topic: str) -> RegistryState:
        """Return all schemas in the copy of `_schemas` that was made for a tenant."""
        if tenant in self._sources and self._sources[tenant].name != topic:
            self._sources.pop(tenant).close()
        if tenant not in self._sources:
            self._sources[tenant] = SchemasTopic(self._connection, topic)
            self._sources[tenant].start()
        self._sources[tenant].read_to_end(self._connection.timeout_s)
        return self._sources[tenant].view.state


def _find_copy(brokers: BrokerPool, topics: list[str]) -> tuple[str, str | None]:
    """Return the first of these topics that exists, and its mirror: "" after the promotion, None if no topic exists."""
    for topic in topics:
        try:
            writers = mirror_config_values(brokers, [topic], MIRROR, skip_denied=False)
        except KafkaError as error:
            raise MoldauError(f"cannot read topic {topic}: {error}") from None
        if topic in writers:
            return topic, writers[topic]
    return "", None


def _with_same_source(mirrors: dict[str, MirrorConfig], writers: list[MirrorConfig]) -> dict[str, MirrorConfig]:
    """Return the mirrors that have the same source cluster as one of `writers`, which copy the schemas."""
    clusters = {mirror.cluster_id for mirror in writers}
    return {name: mirror for name, mirror in mirrors.items() if mirror.cluster_id in clusters}
