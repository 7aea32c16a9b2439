"""A topic's Schemas tab: the subjects that are named after the topic or used by its newest records."""

from __future__ import annotations

from contextlib import suppress

from starlette.responses import Response

from moldau.client.grouping import grouped
from moldau.console.page import ConsolePage, PageContext
from moldau.console.pages.schemas import subjects
from moldau.console.pages.topics.topic import find, topic_page
from moldau.console.records.record_query import bulk_reader, search
from moldau.console.records.record_search import SearchRequest, SearchRows
from moldau.console.records.schema_links import versions_of
from moldau.console.records.subject_names import topic_of
from moldau.console.services import registry
from moldau.serialization.registry_client import RegistryRejected

PAGE = ConsolePage("/topics")
RECORDS = 50  # the number of newest records whose schemas are looked up
SUBJECTS_MAX = 50  # the most subjects that are shown, because each needs a request to the registry


@PAGE.get("/topics/{topic}/schemas")
def show(context: PageContext) -> Response:
    """Show the subjects that are named after a topic or used by its newest records."""
    topic, _ = find(context)
    listing = context.showing(subjects(context))
    parts = {name: named.part for name in listing.subjects if (named := topic_of(name)) and named.topic == topic.name}
    of_other_tenant = not context.login.tenant and context.login.other_name(topic.name) != topic.name
    if of_other_tenant:
        # The registry does not list tenants' subjects, so guess their names.
        parts |= {f"{topic.name}-{part}": part for part in ("key", "value")}
    used = _used_versions(context, topic.name) if "READ" in topic.may else {}
    names = sorted(parts.keys() | used.keys())
    rows = []
    with registry(context) as client:
        for name in names[:SUBJECTS_MAX]:
            with suppress(RegistryRejected):  # skip a subject that does not exist or that the user may not read
                latest = client.version(name)
                rows.append({"name": name, "part": parts.get(name, ""), "latest": latest, "used": used.get(name, [])})
    return topic_page(
        context,
        "topic_schemas.html",
        "schemas",
        topic=topic,
        rows=rows,
        of_other_tenant=of_other_tenant,
        total=len(names) if len(names) > SUBJECTS_MAX else 0,
        examined=RECORDS,
    )


def _used_versions(context: PageContext, topic: str) -> dict[str, list[int]]:
    """Return the schema versions that a topic's newest records use, by subject.

    With RecordNameStrategy, only the records show which subjects belong to a topic.
    """
    with bulk_reader(context) as reader:
        events = search(context, SearchRequest(topic, limit=RECORDS, seconds_max=5.0), reader).run()
        records = [record for event in events if isinstance(event, SearchRows) for record in event.rows]
    used = versions_of(context, topic, (part for record in records for part in (record.key, record.value)))
    return grouped((subject, version) for uses in used.values() for subject, version in uses)
