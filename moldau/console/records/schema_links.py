"""Looks up the subjects and versions of the schemas that records were written with."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress

from moldau.console.errors import PageError
from moldau.console.page import PageContext
from moldau.console.records.display import DisplayContent
from moldau.console.records.subject_names import topic_of
from moldau.console.services import registry
from moldau.core.base.errors import MoldauError
from moldau.serialization.registry_client import RegistryRejected

SCHEMAS_MAX = 20  # the most schemas that one page looks up
USES_MAX = 5  # the most subjects that are shown for one schema


def versions_of(
    context: PageContext, topic: str, contents: Iterable[DisplayContent]
) -> dict[str, list[tuple[str, int]]]:
    """Return the (subject, version) pairs of each schema id in `contents`.

    Several topics may share a schema, so the subjects of `topic` are preferred. Failed lookups are skipped, because the
    records can be shown without these links.
    """
    ids = list(dict.fromkeys(content.schema for content in contents if content.schema.isdigit()))[:SCHEMAS_MAX]
    versions: dict[str, list[tuple[str, int]]] = {}
    if ids:
        with suppress(MoldauError, PageError), registry(context) as client:
            for schema_id in ids:
                with suppress(RegistryRejected):
                    uses = client.uses(int(schema_id), topic=topic)
                    preferred = [use for use in uses if (named := topic_of(use[0])) and named.topic == topic]
                    versions[schema_id] = (preferred or uses)[:USES_MAX]
    return versions
