"""Maps the paths of Confluent's schema registry API to their handlers, and authenticates each request.

Most routes are also served with the prefix `/contexts/CONTEXT`. If the cluster requires logins, the prefixes
`/tenants/TENANT` and `/topics/TOPIC` work too. `/health` and `/metrics` are implemented here, and need no login.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from moldau import __version__
from moldau.core.base.prometheus import CONTENT_TYPE as PROMETHEUS
from moldau.core.base.prometheus import gauge
from moldau.registry.errors import RegistryError
from moldau.registry.leader.election import LeaderElection
from moldau.registry.rest import compatibility_checks, configs, media_types, schema_ids, versions
from moldau.registry.rest.auth import LogIn, authenticate
from moldau.registry.rest.request_context import RegistryHandler, RegistryRequest
from moldau.registry.rest.writes import WriteHandlers
from moldau.registry.store.topic import SchemasTopic
from moldau.registry.tenants import administration
from moldau.registry.tenants.decisions import TenantSchemaLimits
from moldau.registry.tenants.directory import TenantDirectory
from moldau.registry.tenants.routing import routed
from moldau.serialization.schemas import SCHEMA_TYPES
from moldau.worker.rest import RestHandler, RestRequest, RestResponse, RestRoute, route

_LEADS = gauge("moldau_registry_leads", "1 on the leading registry.")
_READ_ONLY = gauge("moldau_registry_read_only", "1 while nothing can be written.")
_SUBJECTS = gauge("moldau_registry_subjects", "Subjects that are not deleted.")
_POSITION = gauge("moldau_registry_position", "The offset up to which the topic was read.")

CHALLENGE_HEADERS = {401: {"WWW-Authenticate": 'Basic realm="schema registry"'}}


@dataclass
class RegistryRestApi:
    """The registry's REST API. Pass the result of `routes` to a RestServer."""

    topic: SchemasTopic
    leadership: LeaderElection
    log_in: LogIn
    cluster_id: str = ""
    cas: Mapping[str, str] | None = None  # the CAs that are trusted when forwarding over HTTPS
    tenants: TenantDirectory | None = None  # None on a cluster without logins
    tenant_limits: TenantSchemaLimits = field(default_factory=TenantSchemaLimits)

    def __post_init__(self) -> None:
        self._changes = WriteHandlers(self.topic, self.leadership, self.cas, self.tenant_limits)

    def routes(self) -> list[RestRoute]:
        """Return all routes, including their variants with a context, tenant or topic prefix."""
        subject = "/subjects/{subject}"
        version = "/subjects/{subject}/versions/{version}"
        in_context: list[tuple[str, str, RegistryHandler]] = [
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
            ("GET", f"{version}/schema", versions.version_text),
            ("GET", f"{version}/referencedby", versions.referenced_by),
            ("POST", f"/compatibility{subject}/versions", compatibility_checks.against_all),
            ("POST", f"/compatibility{version}", compatibility_checks.against_one),
            ("GET", "/contexts", configs.contexts),
            ("POST", f"{subject}/versions", self._changes.register),
            ("DELETE", subject, self._changes.delete_subject),
            ("DELETE", version, self._changes.delete_version),
        ]
        for path, read, put, delete in (
            ("/config", configs.level, self._changes.set_level, self._changes.delete_level),
            ("/mode", configs.mode, self._changes.set_mode, self._changes.delete_mode),
        ):
            for scope in (path, path + "/{subject}"):
                in_context += [("GET", scope, read), ("PUT", scope, put), ("DELETE", scope, delete)]
        table: list[tuple[str, str, RegistryHandler]] = [
            *in_context,
            ("GET", "/", lambda _: {}),
            ("GET", "/v1/metadata/id", self._id),
            ("GET", "/v1/metadata/version", lambda _: {"version": __version__, "commitId": ""}),
        ]
        in_context.append(("DELETE", "", self._changes.delete_context))
        table += [(method, "/contexts/{context}" + path, answer) for method, path, answer in in_context]
        if self.tenants is not None:
            prefixes = ("/tenants/{tenant}", "/topics/{topic}")
            prefixable = [(method, path, answer) for method, path, answer in table if path != "/"]
            table += [(method, prefix + path, answer) for prefix in prefixes for method, path, answer in prefixable]
            table += [
                ("GET", "/tenants", partial(administration.usage, self.tenants)),
                ("DELETE", "/tenants/{name}", partial(administration.purge_deleted, self.tenants, self._changes)),
            ]
        return [
            route("GET", "/health", self._health),
            route("GET", "/metrics", self._metrics),
            *(route(method, path, self._handler(answer)) for method, path, answer in table),
        ]

    def close(self) -> None:
        self._changes.close()
        if self.tenants is not None:
            self.tenants.close()

    def _handler(self, handler: RegistryHandler) -> RestHandler:
        """Wrap a handler with content negotiation, authentication, tenant routing and error responses."""

        def handle(request: RestRequest) -> RestResponse:
            try:
                media_types.check(request)
                caller = authenticate(self.log_in, request.headers.get("Authorization"))
                asked = RegistryRequest(request, caller, self.topic.view)
                result = handler(asked if self.tenants is None else routed(self.tenants, asked))
            except RegistryError as refusal:
                body = {"error_code": refusal.code, "message": str(refusal)}
                return RestResponse(
                    body, refusal.status, media_types.content_type(request), CHALLENGE_HEADERS.get(refusal.status, {})
                )
            if isinstance(result, RestResponse):
                return result
            return RestResponse(result, content_type=media_types.content_type(request))

        return handle

    def _health(self, _request: RestRequest) -> RestResponse:
        """Report the registry's health to load balancers and probes.

        The response contains no subject names, because anyone can request it without a login.
        """
        state = self.topic.view.state
        leader = self.leadership.leads or bool(state.leader)
        ok = leader and not self.topic.problem
        body = {
            "status": "healthy" if ok else "unhealthy",
            "leads": self.leadership.leads,
            "read_only": self.leadership.read_only,
            "problem": self.topic.problem or ("" if leader else "no registry leads yet"),
        }
        return RestResponse(body, 200 if ok else 503)

    def _metrics(self, _request: RestRequest) -> RestResponse:
        """Return the Prometheus metrics. Anyone can read them without a login, so they contain no subject names."""
        lines = [
            _LEADS.alone(int(self.leadership.leads)),
            _READ_ONLY.alone(int(bool(self.leadership.read_only))),
            _SUBJECTS.alone(len(self.topic.view.state.subjects())),
            _POSITION.alone(self.topic.position),
        ]
        return RestResponse("".join(lines).encode(), content_type=PROMETHEUS)

    def _id(self, asked: RegistryRequest) -> Any:
        """Handle `GET /v1/metadata/id`: return the ids of the Kafka cluster and of the registry."""
        cluster_id = self.cluster_id if asked.tenant is None else asked.tenant.id
        clusters = {"kafka-cluster": cluster_id, "schema-registry-cluster": self.leadership.group}
        return {"id": "", "scope": {"path": [], "clusters": clusters}}
