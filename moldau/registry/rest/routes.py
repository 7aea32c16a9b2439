"""The registry has the REST API of Confluent's schema registry, with the same error codes and media types.

`S` is a subject, and `V` is a version. Query parameters are in parentheses.

- `/subjects`: GET (`subjectPrefix`, `deleted`, `deletedOnly`, `offset`, `limit`) lists all contexts by default.
- `/subjects/S`: POST (`normalize`, `deleted`, `format`) looks up a schema. DELETE (`permanent`).
- `/subjects/S/versions`: GET. POST (`normalize`, `migration`) registers a schema.
- `/subjects/S/versions/V`: GET (`deleted`, `format`, `referenceFormat`). DELETE (`permanent`). `V` may be `latest`.
- `/subjects/S/versions/V/schema`: GET returns only the schema's text.
- `/subjects/S/versions/V/referencedby`: GET.
- `/subjects/S/metadata`: GET (`key`, `value`, both repeatable) returns the latest version with these properties.
- `/schemas`: GET (`subjectPrefix`, `latestOnly`, `deleted`, `aliases`, `ruleType`, `offset`, `limit`).
- `/schemas/ids/ID[/schema|/subjects|/versions]`: GET (`subject`, `format`, `fetchMaxId`, `deleted`).
- `/schemas/guids/GUID[/ids]`, `/schemas/types`, `/v1/metadata/id`, `/v1/metadata/version`: GET.
- `/compatibility/subjects/S/versions[/V]`: POST (`verbose`, `normalize`).
- `/config[/S]`, `/mode[/S]`: GET (`defaultToGlobal`). PUT (`force` for modes). DELETE (`recursive` for modes).
- `/contexts`: GET (`contextPrefix`).
- `/contexts/CONTEXT`: DELETE removes an empty context. The paths below it apply to the subjects of that context.
- `/tenants[/TENANT]` shows what tenants store. The paths below it apply to the subjects of that tenant.
- `/health`: GET needs no login. The status is 503 while there is no leader.
- `/metrics`: GET needs no login, and returns metrics for Prometheus.

A request body without a JSON media type, as `curl -d` sends it, is accepted too. Incompatibilities are reported in
Confluent's form, `{errorType:'...', description:'...'}`.

Associations, exporters, schema linking, the mode `FORWARD` and changing tags are not supported. Metadata and rule sets
are stored and returned, but executing the rules is left to the serializers.

Implementation:
This module has the route table, authentication, `/health` and `/metrics`.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from functools import partial
from typing import Any

from moldau import __version__
from moldau.client.net.http_client import TrustedCas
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

_LEADS = gauge("moldau_registry_leads", "1 while this registry writes.")
_READ_ONLY = gauge("moldau_registry_read_only", "1 while nothing can be written.")
_SUBJECTS = gauge("moldau_registry_subjects", "Subjects that are not deleted.")
_POSITION = gauge("moldau_registry_position", "The offset up to which the topic was read.")

CHALLENGE_HEADERS = {401: {"WWW-Authenticate": 'Basic realm="schema registry"'}}


@dataclass
class RegistryRestApi:
    """`routes` are for a RestServer."""

    topic: SchemasTopic
    leadership: LeaderElection
    log_in: LogIn
    cluster_id: str = ""
    cas: TrustedCas | None = None  # of other registries that use https
    tenants: TenantDirectory | None = None  # None on a cluster without logins
    tenant_limits: TenantSchemaLimits = field(default_factory=TenantSchemaLimits)

    def __post_init__(self) -> None:
        self._changes = WriteHandlers(self.topic, self.leadership, self.cas, self.tenant_limits)

    def routes(self) -> list[RestRoute]:
        subject, version = "/subjects/{subject}", "/subjects/{subject}/versions/{version}"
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
        every: list[tuple[str, str, RegistryHandler]] = [
            *in_context,
            ("GET", "/", lambda _: {}),
            ("GET", "/v1/metadata/id", self._id),
            ("GET", "/v1/metadata/version", lambda _: {"version": __version__, "commitId": ""}),
        ]
        in_context.append(("DELETE", "", self._changes.delete_context))
        every += [(method, "/contexts/{context}" + path, answer) for method, path, answer in in_context]
        if self.tenants is not None:
            prefixes = ("/tenants/{tenant}", "/topics/{topic}")
            prefixable = [(method, path, answer) for method, path, answer in every if path != "/"]
            every += [(method, prefix + path, answer) for prefix in prefixes for method, path, answer in prefixable]
            every += [
                ("GET", "/tenants", partial(administration.usage, self.tenants)),
                ("DELETE", "/tenants/{name}", partial(administration.purge_deleted, self.tenants, self._changes)),
            ]
        return [
            route("GET", "/health", self._health),
            route("GET", "/metrics", self._metrics),
            *(route(method, path, self._handler(answer)) for method, path, answer in every),
        ]

    def close(self) -> None:
        self._changes.close()
        if self.tenants is not None:
            self.tenants.close()

    def _handler(self, answer: RegistryHandler) -> RestHandler:
        def handle(request: RestRequest) -> RestResponse:
            try:
                media_types.check(request)
                caller = authenticate(self.log_in, request.headers.get("Authorization"))
                asked = RegistryRequest(request, caller, self.topic.view)
                found = answer(asked if self.tenants is None else routed(self.tenants, asked))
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
        """Served without a login, so they have no labels."""
        lines = [
            _LEADS.alone(int(self.leadership.leads)),
            _READ_ONLY.alone(int(bool(self.leadership.read_only))),
            _SUBJECTS.alone(len(self.topic.view.state.subjects())),
            _POSITION.alone(self.topic.position),
        ]
        return RestResponse("".join(lines).encode(), content_type=PROMETHEUS)

    def _id(self, asked: RegistryRequest) -> Any:
        cluster_id = self.cluster_id if asked.tenant is None else asked.tenant.id
        clusters = {"kafka-cluster": cluster_id, "schema-registry-cluster": self.leadership.group}
        return {"id": "", "scope": {"path": [], "clusters": clusters}}
