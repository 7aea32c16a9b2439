"""The schema pages: subjects, versions, diffs, compatibility and registration. The registry authorizes requests."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, NamedTuple

from starlette.responses import Response

from moldau.client.config import Connection
from moldau.client.model import TopicDescription
from moldau.console.auth.cache import CachedValue
from moldau.console.errors import PageError, parse_id
from moldau.console.page import ConsolePage, PageContext
from moldau.console.pages.topics.listing import load_topics
from moldau.console.records.subject_names import topic_of
from moldau.console.rendering.diffs import differences, pretty
from moldau.console.rendering.tables import paginate
from moldau.console.services import registry
from moldau.core.base.errors import MoldauError
from moldau.serialization.compatibility import INCOMPATIBLE, explain_rejection
from moldau.serialization.registry_client import RegisteredSchema, RegistryClient, RegistryRejected, SchemaReference

PAGE = ConsolePage("/schemas", "Schemas")
USES_MAX = 50
KINDS = ("AVRO", "JSON", "PROTOBUF")
LEVELS = (
    "BACKWARD",
    "BACKWARD_TRANSITIVE",
    "FORWARD",
    "FORWARD_TRANSITIVE",
    "FULL",
    "FULL_TRANSITIVE",
    "NONE",
)


class _SubjectListing(NamedTuple):
    subjects: list[str]
    level: str | None


def subjects(context: PageContext) -> CachedValue[_SubjectListing]:
    """Return the cached list of subjects that the user may see, with the global compatibility level."""

    def load(_: Connection) -> _SubjectListing:
        with registry(context) as client:
            return _SubjectListing(client.subjects(), client.level())

    return context.login.cached("subjects", load)


@PAGE.get("/schemas")
def show(context: PageContext) -> Response:
    """Show the registry's subjects, or explain how to configure a registry if there is none."""
    if not context.registry:
        return context.page(
            "absent.html",
            title="Schemas",
            missing="No schema registry is configured.",
            step="Start the console with its address:",
            example="--registry http://localhost:8081",
        )
    listing = context.showing(subjects(context))
    q = context.query.get("q", "")
    topics = _topics(context)
    rows = [{"name": name, **_topic_link(name, topics)} for name in listing.subjects if q.lower() in name.lower()]
    page = paginate(rows, context.query, "name", ("name",))
    return context.page("schemas.html", page=page, q=q, kinds=KINDS, levels=LEVELS, level=listing.level)


def _topics(context: PageContext) -> Mapping[str, TopicDescription]:
    """Return the topics visible to the user.

    If the brokers are down, return no topics, so that schema pages still work.
    """
    try:
        return context.login.cached_with_brokers("topics", load_topics).value.topics
    except MoldauError:
        return {}


def _topic_link(subject: str, topics: Mapping[str, TopicDescription]) -> dict[str, Any]:
    """Return a subject's topic, if any, and whether the subject is for keys or values.

    Both follow from the subject's name.
    """
    named = topic_of(subject)
    is_key = named is not None and named.part == "key"
    return {"topic": topics.get(named.topic) if named else None, "part": "key" if is_key else "value"}


@PAGE.get("/schemas/show")
def show_one(context: PageContext) -> Response:
    """Show one version of a subject, or its differences from another version."""
    with registry(context) as client:
        return _subject(context, client, context.query.get("subject", ""))


def _subject(context: PageContext, client: RegistryClient, subject: str, **more: Any) -> Response:
    """Render a subject's page for the versions in the query. `more` overrides template values."""
    versions = client.versions(subject)
    chosen = context.query.get("version", "")
    other = context.query.get("with", "")
    version = parse_id(chosen, "version") if chosen else versions[-1]
    schema = client.version(subject, version)
    before = client.version(subject, parse_id(other, "version")) if other else None
    values = {
        "subject": subject,
        "versions": versions[::-1],
        "schema": schema,
        "text": pretty(schema.text),
        "before": before,
        "changes": differences(pretty(before.text), pretty(schema.text)) if before else [],
        "used_by": _used_by(client, subject, version),
        "level": client.level(subject),
        "own_level": client.level(subject, inherited=False),
        "levels": LEVELS,
        "draft": pretty(schema.text),
        "references": references_text(schema),
        "verdict": None,
        "is_invalid": False,
        **_topic_link(subject, _topics(context)),
    }
    return context.page("schema.html", **{**values, **more})


def _used_by(client: RegistryClient, subject: str, version: int) -> list[tuple[str, int]]:
    """Return the (subject, version) pairs of up to USES_MAX schemas that refer to this version of a subject."""
    return [use for schema_id in client.referenced_by(subject, version)[:USES_MAX] for use in client.uses(schema_id)]


def _given(context: PageContext) -> tuple[str, str, str, list[SchemaReference]]:
    """Return the subject, schema text, schema type and references in the form, or raise PageError."""
    form = context.form
    subject = form.get("subject", "").strip()
    text = form.get("text", "")
    kind = form.get("kind", "AVRO")
    if not subject or not text.strip():
        raise PageError("A subject and a schema are needed.")
    if kind not in KINDS:
        raise PageError(f"{kind[:40]!r} is not a schema type.")
    references = []
    for line in form.get("references", "").splitlines():
        match line.split():
            case [name, used, version] if version.isdecimal() and len(version) < 10:
                references.append(SchemaReference(name, used, int(version)))
            case [_, *_]:
                raise PageError(f"Write a reference as NAME SUBJECT VERSION, not {line[:60]!r}.")
    return subject, text, kind, references


@PAGE.post("/schemas")
def register(context: PageContext) -> Response:
    """Register the form's schema, or only check its compatibility, depending on the button that was pressed."""
    subject, text, kind, references = _given(context)
    is_invalid = False
    with registry(context) as client:
        try:
            if context.form.get("action") == "check":
                verdict = client.check(subject, text, kind, references)
            else:
                schema_id = client.register(subject, text, kind, references)
                where = context.url("schemas", "show", subject=subject)
                return context.done(f"The schema was registered for {subject} with id {schema_id}.", where)
        except RegistryRejected as refused:
            if not _is_known(client, subject):
                raise
            verdict = [str(refused)]
            is_invalid = refused.status != INCOMPATIBLE
        if not is_invalid:
            verdict = explain_rejection(client, verdict, subject, text, kind, references)
        typed = context.form.get("references", "")
        return _subject(context, client, subject, draft=text, references=typed, verdict=verdict, is_invalid=is_invalid)


def _is_known(client: RegistryClient, subject: str) -> bool:
    """Return whether the registry lists any version of the subject."""
    try:
        return bool(client.versions(subject))
    except RegistryRejected:
        return False


@PAGE.post("/schemas/level")
def set_level(context: PageContext) -> Response:
    """Set the compatibility level of a subject, or the global one."""
    subject = context.form.get("subject", "")
    level = context.form.get("level", "")
    if level not in LEVELS and (level or not subject):
        raise PageError(f"{level[:40]!r} is not a compatibility level.")
    with registry(context) as client:
        client.set_level(level or None, subject or None)
    where = context.url("schemas", "show", subject=subject) if subject else context.url("schemas")
    return context.done(f"The compatibility level is {level or 'the global one'}.", where)


@PAGE.post("/schemas/delete")
def delete(context: PageContext) -> Response:
    """Delete one version of a subject, or the whole subject. Records that use the schema can still be read."""
    subject = context.form.get("subject", "")
    version = context.form.get("version", "")
    with registry(context) as client:
        client.delete(subject, parse_id(version, "version") if version else None)
        left = _is_known(client, subject)
    where = context.url("schemas", "show", subject=subject) if left else context.url("schemas")
    return context.done(f"{f'Version {version} of ' if version else ''}{subject} was deleted.", where)


def references_text(schema: RegisteredSchema) -> str:
    """Format a schema's references as NAME SUBJECT VERSION lines for a form field."""
    return "\n".join(f"{ref.name} {ref.subject} {ref.version}" for ref in schema.references)
