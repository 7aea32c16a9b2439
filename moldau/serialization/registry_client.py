"""A client for any schema registry with Confluent's REST API: ours, Confluent's, Karapace, Apicurio.

Thread-safe, and without a cache.
"""

from __future__ import annotations

import logging
import ssl
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple, Self
from urllib.parse import quote, urlencode

import msgspec

from moldau.client.net.http_client import (
    HttpClient,
    HttpFailure,
    HttpResponse,
    add_trust,
    authorization_header,
    parse_base_url,
    trusting,
)
from moldau.core.base.errors import ConfigError, MoldauError

logger = logging.getLogger("moldau.registry")

CONTENT_TYPE = "application/vnd.schemaregistry.v1+json"
ACCEPTED = f"{CONTENT_TYPE}, application/vnd.schemaregistry+json; q=0.9, application/json; q=0.8"
RESPONSE_MAX = 256 << 20
IDLE_MAX = 8  # connections kept for reuse

NOT_FOUND = 404
SUBJECT_NOT_FOUND = 40401
VERSION_NOT_FOUND = 40402
LEVEL_NOT_SET = 40408
MODE_NOT_SET = 40409


class RegistryUnreachable(MoldauError):
    """The address does not respond, or the server there is not a registry."""


class RegistryNotListening(RegistryUnreachable):
    """The connection failed, so the request was not sent."""


class RegistryUntrusted(RegistryNotListening):
    """The registry's certificate is not from a trusted CA."""


class RegistryRejected(MoldauError):
    """An error response. `code` is its `error_code`, which is more specific than the HTTP status."""

    def __init__(self, status: int, code: int, message: str) -> None:
        super().__init__(message)
        self.status = status
        self.code = code


class SchemaReference(NamedTuple):
    """A schema reference: `name` in the referring schema stands for `version` of `subject`."""

    name: str
    subject: str
    version: int

    def fields(self) -> dict[str, Any]:
        return self._asdict()


@dataclass(frozen=True, slots=True)
class RegisteredSchema:
    """A registered schema. `subject` and `version` are unknown if it was fetched by id."""

    id: int
    kind: str  # AVRO, JSON or PROTOBUF
    text: str
    references: tuple[SchemaReference, ...] = ()
    subject: str = ""
    version: int = 0
    fields: Mapping[str, Any] = field(default_factory=dict)  # the whole response


class RegistryClient:
    """One registry. Close it, or use it as a context manager.

    `url` may contain credentials (http://USER:PASSWORD@HOST:PORT) and a path. Raises ConfigError if it is invalid.

    All calls raise RegistryUnreachable and RegistryRejected. The CAs in `ca_file` and in the text `ca_pem` are trusted
    in addition to the system's, because the cluster's CA is not always the registry's. `tls` replaces the default
    context. A `token` that is a function is called for each request.
    """

    def __init__(
        self,
        url: str,
        *,
        user: str = "",
        password: str = "",
        token: str | Callable[[], str] = "",
        ca_file: str | None = None,
        ca_pem: str | None = None,
        tls: ssl.SSLContext | None = None,
        timeout_s: float = 10.0,
        connect_timeout_s: float | None = None,
    ) -> None:
        base = parse_base_url(url, "the registry's address")
        self.url, self._path = base.url, base.path
        if base.is_https and tls is not None:
            add_trust(tls, ca_file, ca_pem)
        tls = (tls or trusting(ca_file, ca_pem)) if base.is_https else None
        self._http = HttpClient(
            base.host,
            base.port,
            tls,
            timeout_s=timeout_s,
            connect_timeout_s=connect_timeout_s,
            response_max=RESPONSE_MAX,
            idle_max=IDLE_MAX,
        )
        self._token_source = token if callable(token) else None
        token = "" if callable(token) else token
        if not token.isprintable():
            raise ConfigError("the registry's token has control characters")
        self._headers = {"Accept": ACCEPTED, "User-Agent": "moldau"}
        self._headers |= authorization_header(base, user, password, token)

    def subjects(self, *, prefix: str = "", deleted: bool = False) -> list[str]:
        """The names of all subjects; `deleted` includes soft-deleted ones."""
        found: list[str] = self.request("GET", "/subjects", query=_query(subjectPrefix=prefix, deleted=deleted))
        return found

    def contexts(self) -> list[str]:
        """The default context is `.`; it is the only one if the registry does not support contexts."""
        try:
            found: list[str] = self.request("GET", "/contexts")
        except (RegistryRejected, RegistryUnreachable) as error:
            if isinstance(error, RegistryNotListening) or getattr(error, "status", NOT_FOUND) != NOT_FOUND:
                raise
            return ["."]
        return found

    def versions(self, subject: str, *, deleted: bool = False) -> list[int]:
        found: list[int] = self.request("GET", f"/subjects/{_quoted(subject)}/versions", query=_query(deleted=deleted))
        return found

    def version(self, subject: str, version: int | str = "latest", *, deleted: bool = False) -> RegisteredSchema:
        path = f"/subjects/{_quoted(subject)}/versions/{_quoted(str(version))}"
        return _registered(self.request("GET", path, query=_query(deleted=deleted)))

    def schema(self, schema_id: int, *, subject: str = "", form: str = "", topic: str = "") -> RegisteredSchema:
        """The schema of an id, as records carry it. `form`: see the API's `format`.

        `topic`, the record's, tells our registry which tenant's id it is. Other registries ignore it.
        """
        query = _query(subject=subject, format=form, topic=topic)
        response = self.request("GET", f"/schemas/ids/{schema_id}", query=query)
        if "warning" in response:
            logger.warning("%s", response["warning"])
        return _registered({"id": schema_id, **response})

    def schema_by_guid(self, guid: str, *, topic: str = "") -> RegisteredSchema:
        path = f"/schemas/guids/{_quoted(guid)}"
        return _registered({"id": -1, **self.request("GET", path, query=_query(topic=topic))})

    def uses(self, schema_id: int, *, deleted: bool = False, topic: str = "") -> list[tuple[str, int]]:
        """Subject and version of each place where the schema of an id is registered."""
        found = self.request("GET", f"/schemas/ids/{schema_id}/versions", query=_query(deleted=deleted, topic=topic))
        return [(each["subject"], each["version"]) for each in found]

    def find(
        self, subject: str, text: str, kind: str = "AVRO", references: Sequence[SchemaReference] = (), **options: bool
    ) -> RegisteredSchema:
        """The version of `subject` that has this schema. `options`: normalize, deleted."""
        body = _body(text, kind, references)
        return _registered(self.request("POST", f"/subjects/{_quoted(subject)}", body, _query(**options)))

    def register(
        self,
        subject: str,
        text: str,
        kind: str = "AVRO",
        references: Sequence[SchemaReference] = (),
        *,
        normalize: bool = False,
        migration: bool = False,
    ) -> int:
        """Register the schema under `subject` unless it already is, and return its id.

        `migration`: our registry then checks compatibility only if a level was set. Other registries ignore it.
        """
        body, query = _body(text, kind, references), _query(normalize=normalize, migration=migration)
        answer = self.request("POST", f"/subjects/{_quoted(subject)}/versions", body, query)
        return int(answer["id"])

    def check(
        self,
        subject: str,
        text: str,
        kind: str = "AVRO",
        references: Sequence[SchemaReference] = (),
        *,
        version: int | str | None = None,
    ) -> list[str]:
        """Why `register` would reject the schema as incompatible; empty if it would accept it.

        `version`: compare with that one only.
        """
        path = f"/compatibility/subjects/{_quoted(subject)}/versions"
        if version is not None:
            path = f"{path}/{_quoted(str(version))}"
        answer = self.request("POST", path, _body(text, kind, references), {"verbose": "true"})
        if answer["is_compatible"]:
            return []
        return [str(each) for each in answer.get("messages") or ["the registry gave no reason"]]

    def referenced_by(self, subject: str, version: int | str) -> list[int]:
        """The ids of the schemas that refer to a version."""
        found: list[int] = self.request(
            "GET", f"/subjects/{_quoted(subject)}/versions/{_quoted(str(version))}/referencedby"
        )
        return found

    def delete(self, subject: str, version: int | str | None = None, *, permanent: bool = False) -> list[int]:
        """Delete one version or all, and return their numbers. `permanent` requires an earlier soft delete."""
        path = f"/subjects/{_quoted(subject)}"
        if version is not None:
            path = f"{path}/versions/{_quoted(str(version))}"
        answer = self.request("DELETE", path, query=_query(permanent=permanent))
        return answer if isinstance(answer, list) else [answer]

    def level(self, subject: str | None = None, *, inherited: bool = True) -> str | None:
        """The compatibility level of a subject, or the global one; None if it has none and `inherited` is off."""
        return self._setting("config", subject, "compatibilityLevel", LEVEL_NOT_SET, inherited=inherited)

    def compatibility(self, subject: str) -> tuple[str, str]:
        """The compatibility level and policy that apply to a subject. The policy is empty unless one is set."""
        try:
            answer = self.request("GET", _scoped("config", subject), query=_query(defaultToGlobal=True))
        except RegistryRejected as refused:
            if refused.status != NOT_FOUND:
                raise
            answer = self.request("GET", "/config")  # older registries ignore defaultToGlobal
        return str(answer.get("compatibilityLevel", "")), str(answer.get("compatibilityPolicy") or "")

    def set_level(self, level: str | None, subject: str | None = None) -> None:
        """None removes the subject's level, so that the global one applies."""
        if level is None:
            self.request("DELETE", _scoped("config", subject))
        else:
            self.request("PUT", _scoped("config", subject), {"compatibility": level})

    def mode(self, subject: str | None = None, *, inherited: bool = True) -> str | None:
        """READWRITE, READONLY, READONLY_OVERRIDE or IMPORT; as `level`."""
        return self._setting("mode", subject, "mode", MODE_NOT_SET, inherited=inherited)

    def set_mode(self, mode: str | None, subject: str | None = None, *, force: bool = False) -> None:
        """None removes the subject's mode, so that the global one applies."""
        if mode is None:
            self.request("DELETE", _scoped("mode", subject))
        else:
            self.request("PUT", _scoped("mode", subject), {"mode": mode}, _query(force=force))

    def _setting(self, what: str, subject: str | None, field: str, missing: int, *, inherited: bool) -> str | None:
        try:
            answer = self.request(
                "GET", _scoped(what, subject), query=_query(defaultToGlobal=inherited and bool(subject))
            )
        except RegistryRejected as refused:
            if refused.code in (missing, SUBJECT_NOT_FOUND) and not inherited:
                return None
            raise
        return str(answer[field])

    def request(self, method: str, path: str, body: Any = None, query: Mapping[str, str] | None = None) -> Any:
        """Send one request and return the decoded JSON response."""
        target = f"{self._path}{path}" + (f"?{urlencode(query)}" if query else "")
        headers = dict(self._headers)
        if self._token_source is not None:
            try:
                headers["Authorization"] = f"Bearer {self._token_source()}"
            except MoldauError as error:
                raise RegistryNotListening(f"cannot log in to the schema registry at {self.url}: {error}") from None
        content = None
        if body is not None:
            content = msgspec.json.encode(body)
            headers["Content-Type"] = CONTENT_TYPE
        status, raw, _ = self.exchange(method, target, content, headers)
        try:
            answer = msgspec.json.decode(raw) if raw else None
        except (msgspec.DecodeError, RecursionError):
            answer = raw
        if 200 <= status < 300 and answer is not raw:
            return answer
        if isinstance(answer, dict) and "error_code" in answer:
            raise RegistryRejected(status, int(answer["error_code"]), str(answer.get("message") or f"HTTP {status}"))
        if status in (401, 403):
            raise RegistryRejected(status, status, f"{self.url} rejected the credentials (HTTP {status})")
        raise RegistryUnreachable(f"{self.url} is not a schema registry: HTTP {status} for {method} {path}")

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        self._http.close()

    def exchange(self, method: str, target: str, body: bytes | None, headers: dict[str, str]) -> HttpResponse:
        """Send a request unchanged. Raises RegistryUnreachable."""
        try:
            return self._http.request(method, target, body, headers)
        except HttpFailure as error:
            hint = "; set ssl.ca.location to the CA certificate to trust" if error.is_untrusted else ""
            kind = RegistryUnreachable if error.was_sent else RegistryUntrusted if hint else RegistryNotListening
            raise kind(f"cannot reach the schema registry at {self.url}: {error}{hint}") from None


def _registered(answer: Mapping[str, Any]) -> RegisteredSchema:
    return RegisteredSchema(
        id=answer["id"],
        kind=answer.get("schemaType") or "AVRO",
        text=answer.get("schema") or "",
        references=tuple(
            SchemaReference(each["name"], each["subject"], each["version"]) for each in answer.get("references") or ()
        ),
        subject=answer.get("subject") or "",
        version=answer.get("version") or 0,
        fields=answer,
    )


def _body(text: str, kind: str, references: Sequence[SchemaReference]) -> dict[str, Any]:
    body: dict[str, Any] = {"schema": text}
    if kind != "AVRO":
        body["schemaType"] = kind
    if references:
        body["references"] = [each.fields() for each in references]
    return body


def _query(**options: str | bool) -> dict[str, str]:
    return {name: "true" if value is True else str(value) for name, value in options.items() if value}


def _quoted(name: str) -> str:
    return quote(name, safe="")


def _scoped(what: str, subject: str | None) -> str:
    return f"/{what}" if subject is None else f"/{what}/{_quoted(subject)}"
