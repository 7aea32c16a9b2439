"""Handles the registry's write requests. Only the leader executes them.

A follower forwards the request with the caller's credentials, and responds once it has read what the leader wrote.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Mapping
from dataclasses import replace
from functools import partial
from typing import Any

from moldau.registry import errors
from moldau.registry.changes import config_changes, schema_changes
from moldau.registry.changes.schema_changes import RegistryDecision
from moldau.registry.errors import RegistryError
from moldau.registry.leader.election import LeaderElection, NotRegistryLeader
from moldau.registry.leader.forwarder import FORWARDED, NOT_LEADING, OFFSET, LeaderForwarder
from moldau.registry.rest import configs, versions
from moldau.registry.rest.media_types import content_type
from moldau.registry.rest.request_context import RegistryRequest, json_body, submitted_schema
from moldau.registry.rest.schema_json import version_json
from moldau.registry.store.state import SchemaVersion
from moldau.registry.store.topic import RegistryView, SchemasTopic
from moldau.registry.tenants.decisions import Decide, TenantSchemaLimits, inside_tenant, outside_tenants
from moldau.security.acl import AclOperation
from moldau.worker.rest import NO_CONTENT, REQUESTS_MAX, RestResponse

OK = 200
LEADER_WAIT_S = 15.0  # how long a write waits for a new leader
LEADER_POLL_S = 0.1
WAITING_MAX = REQUESTS_MAX // 2
CATCH_UP_S = 5.0  # how long a follower waits to read what the leader wrote


class WriteHandlers:
    """Handles the registry's write requests, on any thread. `cas` holds the CAs for forwarding over HTTPS."""

    def __init__(
        self, topic: SchemasTopic, leadership: LeaderElection, cas: Mapping[str, str] | None, limits: TenantSchemaLimits
    ) -> None:
        self._limits = limits
        self._topic = topic
        self._leadership = leadership
        self._forwarder = LeaderForwarder(cas)
        self._waiting = threading.BoundedSemaphore(WAITING_MAX)

    def close(self) -> None:
        self._forwarder.close()

    def register(self, asked: RegistryRequest) -> Any:
        """Handle `POST /subjects/SUBJECT/versions`: register a schema and return its id."""
        subject = asked.subject
        submitted = submitted_schema(asked)
        asked.caller.require(AclOperation.WRITE, subject)
        asked.require_references(subject, submitted.references)
        # A migration skips the compatibility check. That requires ALTER, the same permission as changing the
        # compatibility level.
        if asked.flag("migration") and asked.caller.allowed(AclOperation.ALTER, [subject]):
            submitted = replace(submitted, is_migration=True)

        def show(version: SchemaVersion) -> Any:
            """Return the response body for a registered version."""
            if not asked.accepts_unknown_fields:
                return {"id": version.id}
            body = {"id": version.id, "version": version.version, "guid": version.guid}
            # Include the full schema if the registry may have added metadata or rules. Otherwise the client would keep
            # using its own copy, which lacks these additions.
            return {**body, **version_json(version, asked)} if version.metadata or version.rule_set else body

        # Serializers mostly register schemas that already exist, and those requests need no leader.
        try:
            known = schema_changes.register(*asked.view, subject, submitted)
        except RegistryError:
            known = None  # Ignore the error and let the leader decide, because its state may be newer.
        if known is not None and not known.records:
            return show(known.answer)
        if submitted.id is not None:
            # Choosing an id requires ALTER on the cluster. New ids continue from the largest id in the context, so one
            # very large id would leave no ids for other subjects.
            asked.caller.require_cluster(AclOperation.ALTER)
        try:
            return self._write(asked, lambda view: schema_changes.register(*view, subject, submitted), show)
        except RegistryError as refusal:
            if refusal.code == errors.INCOMPATIBLE and not asked.may_read_references(asked.state.versions(subject)):
                raise errors.incompatible(subject, [errors.HIDDEN_REASONS]) from None
            raise

    def delete_subject(self, asked: RegistryRequest) -> Any:
        subject = asked.subject
        permanent = asked.flag("permanent")
        asked.caller.require(AclOperation.ALTER, subject)
        return self._write(asked, lambda view: schema_changes.delete_subject(view.state, subject, permanent=permanent))

    def delete_version(self, asked: RegistryRequest) -> Any:
        subject = asked.subject
        permanent = asked.flag("permanent")
        text = asked.request.path["version"]
        asked.caller.require(AclOperation.ALTER, subject)

        def decide(view: RegistryView) -> RegistryDecision:
            number = versions.parse_version(view.state, subject, text)
            return schema_changes.delete_version(view.state, subject, number, permanent=permanent)

        return self._write(asked, decide)

    def set_level(self, asked: RegistryRequest) -> Any:
        scope = asked.scope
        body = json_body(asked.request)
        configs.require_alter(asked, scope)
        return self._write(asked, lambda view: config_changes.set_level(view.state, scope, body))

    def delete_level(self, asked: RegistryRequest) -> Any:
        scope = asked.scope
        configs.require_alter(asked, scope)

        return self._write(asked, lambda view: config_changes.delete_level(view.state, scope))

    def set_mode(self, asked: RegistryRequest) -> Any:
        scope = asked.scope
        mode = json_body(asked.request).get("mode", "")
        force = asked.flag("force")
        configs.require_alter(asked, scope)
        if str(mode).upper() == "IMPORT":
            asked.caller.require_cluster(AclOperation.ALTER)
        return self._write(asked, lambda view: config_changes.set_mode(view.state, scope, mode, force=force))

    def delete_mode(self, asked: RegistryRequest) -> Any:
        scope = asked.scope
        recursive = asked.flag("recursive")
        configs.require_alter(asked, scope)
        return self._write(asked, lambda view: config_changes.delete_mode(view.state, scope, recursive=recursive))

    def delete_context(self, asked: RegistryRequest) -> Any:
        asked.caller.require_cluster(AclOperation.ALTER)
        reply = self._write(asked, lambda view: config_changes.delete_context(view.state, asked.context))
        return reply._replace(status=NO_CONTENT) if reply.status == OK else reply

    def _write(self, asked: RegistryRequest, decide: Decide, show: Callable[[Any], Any] | None = None) -> RestResponse:
        """Perform a write within the request's tenant. The callback `decide` sees only that tenant's schemas."""
        if asked.is_shared:
            raise RegistryError(
                40301, "This subject belongs to a topic of another tenant. Operators change it at /tenants/NAME/..."
            )
        if asked.tenant is None:
            return self.write(asked, partial(outside_tenants, decide), show)
        return self.write(asked, partial(inside_tenant, asked.tenant, self._limits, decide), show)

    def write(self, asked: RegistryRequest, decide: Decide, show: Callable[[Any], Any] | None = None) -> RestResponse:
        """Perform a write if this registry leads, and otherwise forward the request to the leader.

        `decide` sees the schemas of all tenants. `show` converts its result to the response body.
        """
        request = asked.request
        deadline = time.monotonic() + LEADER_WAIT_S
        while True:
            try:
                answer = self._leadership.write(decide)
                break
            except errors.VersionReferenced as used:
                readable = asked.caller.allowed(AclOperation.READ, {name for name, _ in used.users})
                raise errors.VersionReferenced(used.subject, used.version, used.users, readable) from None
            except NotRegistryLeader as elsewhere:
                if FORWARDED in request.headers:
                    refusal = {"error_code": errors.NO_LEADER, "message": str(elsewhere)}
                    return RestResponse(refusal, 500, content_type(request), {NOT_LEADING: "true"})
                forwarded = elsewhere.address and self._forwarder.forward(elsewhere.address, request)
            if forwarded:
                reply, offset = forwarded
                self._topic.wait_until(offset, CATCH_UP_S)
                return reply
            self._wait_for_leader(deadline)
        body = answer if show is None else show(answer)
        headers = {OFFSET: str(self._topic.position)} if FORWARDED in request.headers else {}
        return RestResponse(body, OK, content_type(request), headers)

    def _wait_for_leader(self, deadline: float) -> None:
        """Sleep briefly before the next attempt to reach a leader.

        Raise RegistryError if the deadline has passed. Also raise it if too many writes are already waiting, so that
        some threads stay free for reads.
        """
        if time.monotonic() > deadline or not self._waiting.acquire(blocking=False):
            raise RegistryError(errors.NO_LEADER, "There is currently no leader; retry the request")
        try:
            time.sleep(LEADER_POLL_S)
        finally:
            self._waiting.release()
