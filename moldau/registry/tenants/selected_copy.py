"""Narrows a source's schemas to one tenant's selection, and checks the records before a schema is removed."""

from __future__ import annotations

import logging
from collections.abc import Mapping

from moldau.client.config import Connection
from moldau.client.mirrors.mirror_admin import mirror_status
from moldau.client.net.broker_pool import BrokerPool
from moldau.core.base.errors import MoldauError, some_of
from moldau.core.protocol.mirrors import PROMOTED, SCHEMAS_TOPIC, MirrorConfig
from moldau.registry.store.state import RegistryState
from moldau.registry.tenants.schema_selection import SchemaSelection, Versions, versions_of
from moldau.registry.tenants.schema_usage import UsageScan
from moldau.security.tenants.tenant import Tenant

logger = logging.getLogger("moldau.registry")


class SelectedCopy:
    """Decides which schemas a tenant has while mirrors copy selected topics into it."""

    def __init__(self, connection: Connection, tenant: Tenant) -> None:
        self._connection = connection
        self._tenant = tenant
        self._selection = SchemaSelection()
        self._partitions: list[tuple[str, int]] = []
        self._may_remove = False
        self._scan: UsageScan | None = None
        self._problem = ""

    def update(self, brokers: BrokerPool, mirrors: Mapping[str, MirrorConfig]) -> None:
        """Look up the topics of the tenant's mirrors. If the mirrors were deleted, their last selection stays."""
        statuses = [mirror_status(brokers, name) for name in mirrors]
        # A promoted mirror no longer lists its topics, so their records cannot be checked.
        self._may_remove = bool(statuses) and all(status.state != PROMOTED for status in statuses)
        self._partitions = [
            (topic, index)
            for status in statuses
            for topic, index in status.copied_offsets
            if self._tenant.own_name(topic) not in (None, SCHEMAS_TOPIC)
        ]
        if self._may_remove:
            self._selection.topics.clear()
        self._selection.topics.update(topic.removeprefix(self._tenant.prefix) for topic, _ in self._partitions)
        self._selection.mirrors = list(mirrors.values()) or self._selection.mirrors

    def wanted(self, source: RegistryState, present: RegistryState) -> RegistryState:
        """Return what the tenant should have now. A schema stays until it is known that no copied record uses it."""
        held = versions_of(present)
        wanted = self._selection.apply(source, present)
        if held.keys() <= versions_of(wanted).keys():
            self._scan = None
            return wanted
        wanted = self._selection.apply(source, present, may_remove=self._check_records(held))
        if removed := sorted({subject for subject, _ in held.keys() - versions_of(wanted).keys()}):
            logger.warning(
                "tenant %s loses unused schemas that the source has deleted or that schemas.subjects does not add: %s",
                self._tenant.name,
                some_of(removed),
            )
        return wanted

    def _check_records(self, held: Versions) -> bool:
        """Continue to look for these schemas in the copied records. Return whether all records have been read."""
        if not self._may_remove:
            self._warn("its mirror is promoted; delete those that it does not need")
            return False
        try:
            if self._scan is None or self._scan.partitions != self._partitions:
                self._scan = UsageScan(self._connection, self._partitions)
            if not self._scan.advance(name for version in held.values() for name in (version.id, version.guid)):
                return False
        except MoldauError as error:
            self._warn(f"its topics cannot be read: {error}")
            return False
        self._selection.used_ids = self._scan.ids
        self._scan = None
        return True

    def _warn(self, problem: str) -> None:
        if problem != self._problem:
            logger.warning("tenant %s keeps unselected schemas, because %s", self._tenant.name, problem)
        self._problem = problem
