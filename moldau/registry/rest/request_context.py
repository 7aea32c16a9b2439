"""A request as the handlers see it: the caller, the subject, query parameters and the schema in the body."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple

from moldau.registry import errors, subjects
from moldau.registry.changes.schema_changes import SubmittedSchema
from moldau.registry.errors import RegistryError
from moldau.registry.rest.auth import Caller
from moldau.registry.store.state import RegistryState, SchemaVersion
from moldau.registry.store.tenant_records import TenantKey
from moldau.registry.store.topic import RegistryView
from moldau.registry.subjects import DEFAULT_CONTEXT, QualifiedSubject
from moldau.security.acl import AclOperation
from moldau.serialization.registry_client import SchemaReference
from moldau.worker.rest import RestError, RestRequest

ACCEPT_UNKNOWN_HEADER = "Confluent-Accept-Unknown-Properties"  # a client that sends it accepts newer response fields
_SUBJECT_RIGHTS = (AclOperation.READ, AclOperation.WRITE, AclOperation.ALTER)


class RegistryRequest(NamedTuple):
    """A request, its caller and the current state.

    `tenant`: the one whose schemas `view` has. `is_shared`: `view` has only those of another tenant's topic.
    `shared_views` returns this request as such a one, for each shared topic that the caller may read.
    """

    request: RestRequest
    caller: Caller
    view: RegistryView
    tenant: TenantKey | None = None
    is_shared: bool = False
    shared_views: Callable[[], list[RegistryRequest]] = list
    warning: str = ""  # why the schema with the id in the path may not be the record's

    @property
    def state(self) -> RegistryState:
        return self.view.state

    @property
    def context(self) -> str:
        """The schema context in the path, or the default one. `/contexts/abc` means `.abc`.

        Earlier releases stored that path's subjects as `:abc:NAME`, which is a name in the default context. While any
        of these is stored, the result has no dot, so that they are still found.
        """
        given = self.request.path.get("context", "").strip(":") or DEFAULT_CONTEXT
        return given if given.startswith(".") or self.state.has_name_with_prefix(f":{given}:") else f".{given}"

    @property
    def subject(self) -> str:
        """The subject in the path, with an alias resolved."""
        name = self.qualified(self.request.path["subject"])
        target = self.state.resolve_alias(name)
        if target != name and not any(self.caller.allowed(each, [target]) for each in _SUBJECT_RIGHTS):
            # The usual denial would name the alias's target.
            raise RegistryError(40301, f"You may not use subject '{name}'")
        return target

    def require_references(self, subject: str, references: Sequence[SchemaReference]) -> None:
        """A reference reveals a schema and those that it refers to, so it needs READ on all. Raises RegistryError.

        It goes level by level: a denial only names a subject that the request or a readable schema names.
        """
        seen: set[tuple[str, int]] = set()
        level = {(subjects.qualify(each.subject, subject), each.version) for each in references}
        while level:
            names = sorted({name for name, _ in level})
            allowed = self.caller.allowed(AclOperation.READ, names)
            for name in names:
                if name not in allowed:
                    self.caller.require(AclOperation.READ, name)
            seen |= level
            state = self.state
            versions = (state.latest(name) if number == -1 else state.version(name, number) for name, number in level)
            level = {
                (subjects.qualify(each.subject, version.subject), each.version)
                for version in versions
                if version is not None
                for each in version.references
            } - seen

    def may_read_references(self, versions: Sequence[SchemaVersion]) -> bool:
        """Whether the caller may know why a schema is incompatible with these: the reasons quote referenced schemas."""
        try:
            for version in versions:
                self.require_references(version.subject, version.references)
        except RegistryError:
            return False
        return True

    def readable_ids(self, versions: Sequence[SchemaVersion]) -> list[int]:
        """The ids of those that the caller may read."""
        allowed = self.caller.allowed(AclOperation.READ, {each.subject for each in versions})
        return sorted({each.id for each in versions if each.subject in allowed})

    @property
    def subjects(self) -> Iterator[str]:
        """Where to look for `subject`: a name without a context may be that of a subject in another one."""
        subject = self.subject
        yield subject
        if "context" not in self.request.path and subjects.context_of(subject) == DEFAULT_CONTEXT:
            yield from (
                str(QualifiedSubject(context, subject))
                for context in self.state.contexts()
                if context != DEFAULT_CONTEXT
            )

    @property
    def scope(self) -> str | None:
        """The subject or context of a level or mode; None for the global one."""
        return self.qualified(self.request.path.get("subject", "")) or None

    def qualified(self, name: str) -> str:
        """Return the name in the path's context, unless it has one of its own."""
        subject = subjects.parse(name)
        if subject.context != DEFAULT_CONTEXT:
            return str(subject)
        context = self.context
        in_context = str(subject._replace(context=context))
        if context.startswith(".") or self.state.has_name(in_context):
            return in_context
        # A name without the dot must not hide what the real context has.
        dotted = str(subject._replace(context=f".{context}"))
        return dotted if self.state.has_name(dotted) else in_context

    def text(self, name: str) -> str | None:
        """A parameter of the query. Confluent's Python client writes some of the names with underscores."""
        query = self.request.query
        found = query.get(name)
        return query.get(re.sub("([A-Z])", r"_\1", name).lower()) if found is None else found

    def flag(self, name: str) -> bool:
        return (self.text(name) or "").lower() == "true"

    def number(self, name: str, default: int) -> int:
        text = self.text(name)
        if text is None:
            return default
        try:
            return int(text)
        except ValueError:
            raise RegistryError(400, f"{name}={text!r} is not a number") from None

    @property
    def accepts_unknown_fields(self) -> bool:
        return self.request.headers.get(ACCEPT_UNKNOWN_HEADER, "").lower() == "true"

    def page(self, items: Sequence[Any]) -> list[Any]:
        """The slice that `offset` and `limit` select."""
        start, limit = max(0, self.number("offset", 0)), self.number("limit", -1)
        return list(items[start : start + limit] if limit > 0 else items[start:])


RegistryHandler = Callable[[RegistryRequest], Any]


def json_body(request: RestRequest) -> dict[str, Any]:
    try:
        return request.json_object()
    except RestError as error:
        raise RegistryError(error.status, str(error)) from None


def submitted_schema(asked: RegistryRequest) -> SubmittedSchema:
    """The schema in a request's body. Raises RegistryError."""
    body = json_body(asked.request)
    text, kind = body.get("schema") or "", body.get("schemaType") or "AVRO"
    numbers = {name: body.get(name) for name in ("id", "version")}
    if not isinstance(text, str) or not isinstance(kind, str):
        raise errors.invalid_schema("`schema` and `schemaType` must be strings")
    if any(each is not None and type(each) is not int for each in numbers.values()):
        raise errors.invalid_schema("`id` and `version` must be integers")
    return SubmittedSchema(
        text=text,
        kind=kind.upper(),
        references=_references(body.get("references")),
        metadata=_or_none(body, "metadata"),
        rule_set=_or_none(body, "ruleSet"),
        id=None if numbers["id"] == -1 else numbers["id"],
        version=numbers["version"],
        normalize=asked.flag("normalize"),
    )


def _or_none(body: Mapping[str, Any], name: str) -> Any:
    found = body.get(name)
    if found is not None and not isinstance(found, dict):
        raise errors.invalid_schema(f"`{name}` must be an object")
    return found


def _references(given: Any) -> tuple[SchemaReference, ...]:
    if given is None:
        return ()
    try:
        found = tuple(SchemaReference(each["name"], each["subject"], each["version"]) for each in given)
    except (KeyError, TypeError):
        raise errors.invalid_schema("`references` must be a list of objects with name, subject and version") from None
    if any((type(each.name), type(each.subject), type(each.version)) != (str, str, int) for each in found):
        raise errors.invalid_schema("a reference needs a name, a subject and a version number")
    return found
