"""The REST API of Confluent's schema registry, as serializers, Kafka Connect and consoles use it.

    /subjects[/{subject}[/versions[/{version}[/schema|/referencedby]]]]      /subjects/{subject}/metadata
    /schemas[/types|/ids/{id}[/schema|/subjects|/versions]|/guids/{guid}[/ids]]
    /compatibility/subjects/{subject}/versions[/{version}]
    /config[/{subject}]   /mode[/{subject}]   /contexts   /v1/metadata/id|version
    /contexts/{context}/...      the same for the subjects of a context
    /tenants[/{tenant}[/...]]    what tenants store, and the same for the subjects of one

This module has the route table, authentication, `/health` and `/metrics`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

from moldau import __version__
from moldau.client.net.http_client import TrustedCas
from moldau.core.base.prometheus import CONTENT_TYPE as PROMETHEUS
from moldau.core.base.prometheus import Gauges, Sample
from moldau.registry.errors import RegistryError
from moldau.registry.leader.election import LeaderElection
from moldau.registry.rest import compatibility_checks, configs, media_types, schema_ids, schema_json, versions
from moldau.registry.rest.auth import CallerAuthenticator
from moldau.registry.rest.request_context import RegistryHandler, RegistryRequest
from moldau.registry.rest.writes import WriteHandlers
from moldau.registry.store.topic import SchemasTopic
from moldau.registry.tenants import administration
from moldau.registry.tenants.decisions import TenantSchemaLimits
from moldau.registry.tenants.directory import TenantDirectory
from moldau.registry.tenants.routing import routed
from moldau.serialization.schemas import SCHEMA_TYPES
from moldau.worker.rest import RestHandler, RestRequest, RestResponse, RestRoute, route

CHALLENGE_HEADERS = {401: {"WWW-Authenticate": 'Basic realm="schema registry"'}}


class RegistryRestApi:
    """`routes` are for a RestServer. `tenants` is None on a cluster without logins."""

    def __init__(
        self,
        topic: SchemasTopic,
        leadership: LeaderElection,
        access: CallerAuthenticator,
        cluster_id: str = "",
        *,
        cas: TrustedCas | None = None,
        tenants: TenantDirectory | None = None,
        tenant_limits: TenantSchemaLimits | None = None,
    ) -> None:
        self._tenants = tenants
        self._topic = topic
        self._leadership = leadership
        self._access = access
        self._cluster_id = cluster_id
        self._changes = WriteHandlers(topic, leadership, cas, tenant_limits)
        self._metrics = self._new_metrics()

    def routes(self) -> list[RestRoute]:
        subject, version = "/subjects/{subject}", "/subjects/{subject}/versions/{version}"
        reads: list[tuple[str, str, RegistryHandler]] = [
            ("GET", "/schemas/ids/{id}", schema_ids.schema),
            ("GET", "/schemas/ids/{id}/schema", schema_ids.text),
            ("GET", "/schemas/ids/{id}/subjects", schema_ids.subjects),
            ("GET", "/schemas/ids/{id}/versions", schema_ids.versions),
            ("GET", "/schemas/guids/{guid}", schema_ids.schema_by_guid),
            ("GET", "/schemas/guids/{guid}/ids", schema_ids.ids_of_guid),
            ("GET", "/schemas/types", lambda _: list(SCHEMA_TYPES)),
            ("GET", "/schemas", versions.schemas),
            ("GET", "/subjects", versions.subjects),
            ("POST", subject, versions.find),
            ("GET", f"{subject}/versions", versions.version_numbers),
            ("GET", f"{subject}/metadata", versions.by_metadata),
            ("GET", version, versions.version),
            (
                "GET",
                f"{version}/schema",
                lambda asked: schema_json.raw_response(versions.requested_version(asked), asked),
            ),
            ("GET", f"{version}/referencedby", versions.referenced_by),
            ("POST", f"/compatibility{subject}/versions", compatibility_checks.against_all),
            ("POST", f"/compatibility{version}", compatibility_checks.against_one),
            ("GET", "/config", configs.level),
            ("GET", "/config/{subject}", configs.level),
            ("GET", "/mode", configs.mode),
            ("GET", "/mode/{subject}", configs.mode),
            ("GET", "/contexts", configs.contexts),
        ]
        writes: list[tuple[str, str, RegistryHandler]] = [
            ("POST", f"{subject}/versions", self._changes.register),
            ("DELETE", subject, self._changes.delete_subject),
            ("DELETE", version, self._changes.delete_version),
            ("PUT", "/config", self._changes.set_level),
            ("PUT", "/config/{subject}", self._changes.set_level),
            ("DELETE", "/config", self._changes.delete_level),
            ("DELETE", "/config/{subject}", self._changes.delete_level),
            ("PUT", "/mode", self._changes.set_mode),
            ("PUT", "/mode/{subject}", self._changes.set_mode),
            ("DELETE", "/mode", self._changes.delete_mode),
            ("DELETE", "/mode/{subject}", self._changes.delete_mode),
        ]
        others: list[tuple[str, str, RegistryHandler]] = [
            ("GET", "/", lambda _: {}),
            ("GET", "/v1/metadata/id", self._id),
            ("GET", "/v1/metadata/version", lambda _: {"version": __version__, "commitId": ""}),
        ]
        in_context = [*reads, *writes, ("DELETE", "", self._changes.delete_context)]
        every = [*reads, *writes, *others]
        every += [(method, "/contexts/{context}" + path, answer) for method, path, answer in in_context]
        if self._tenants is not None:
            prefixes = ("/tenants/{tenant}", "/topics/{topic}")
            prefixable = [(method, path, answer) for method, path, answer in every if path != "/"]
            every += [(method, prefix + path, answer) for prefix in prefixes for method, path, answer in prefixable]
        return [
            route("GET", "/health", self._health),
            route("GET", "/metrics", lambda _: RestResponse(self._metrics.text().encode(), content_type=PROMETHEUS)),
            *(route(method, path, self._handler(answer)) for method, path, answer in every),
            *self._tenant_routes(),
        ]

    def _tenant_routes(self) -> list[RestRoute]:
        if self._tenants is None:
            return []
        purge = partial(administration.purge_deleted, self._tenants, self._changes)
        return [
            route("GET", "/tenants", self._handler(partial(administration.usage, self._tenants))),
            route("DELETE", "/tenants/{name}", self._handler(purge)),
        ]

    def close(self) -> None:
        self._changes.close()
        if self._tenants is not None:
            self._tenants.close()

    def _handler(self, answer: RegistryHandler) -> RestHandler:
        def handle(request: RestRequest) -> RestResponse:
            try:
                media_types.check(request)
                caller = self._access.caller(request.headers.get("Authorization"))
                asked = RegistryRequest(request, caller, self._topic.view)
                found = answer(asked if self._tenants is None else routed(self._tenants, asked))
            except RegistryError as refusal:
                body = {"error_code": refusal.code, "message": str(refusal)}
                return RestResponse(
                    body, refusal.status, media_types.content_type(request), CHALLENGE_HEADERS.get(refusal.status, {})
                )
            if isinstance(found, RestResponse):
                return found
            return RestResponse(found, content_type=media_types.content_type(request))

        return handle

    def _health(self, _request: RestRequest) -> RestResponse:
        """For load balancers and probes. It needs no login, so it shows no subject names."""
        state = self._topic.view.state
        leader = self._leadership.leads or bool(state.leader)
        ok = leader and not self._topic.problem
        body = {
            "status": "healthy" if ok else "unhealthy",
            "leads": self._leadership.leads,
            "read_only": self._leadership.read_only,
            "problem": self._topic.problem or ("" if leader else "no registry leads yet"),
        }
        return RestResponse(body, 200 if ok else 503)

    def _new_metrics(self) -> Gauges:
        """Served without a login, so they have no labels."""
        metrics = Gauges()
        gauges: list[tuple[str, str, Callable[[], int]]] = [
            ("leads", "1 while this registry writes.", lambda: self._leadership.leads),
            ("read_only", "1 while nothing can be written.", lambda: bool(self._leadership.read_only)),
            ("subjects", "Subjects that are not deleted.", lambda: len(self._topic.view.state.subjects())),
            ("position", "The offset up to which the topic was read.", lambda: self._topic.position),
        ]
        for name, text, read in gauges:
            metrics.add(f"moldau_registry_{name}", text, partial(_sample, read))
        return metrics

    def _id(self, asked: RegistryRequest) -> Any:
        cluster_id = self._cluster_id if asked.tenant is None else asked.tenant.id
        clusters = {"kafka-cluster": cluster_id, "schema-registry-cluster": self._leadership.group}
        return {"id": "", "scope": {"path": [], "clusters": clusters}}


def _sample(read: Callable[[], int]) -> Iterator[Sample]:
    yield Sample({}, int(read()))
