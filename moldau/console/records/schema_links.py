"""The subjects and versions of the schemas that records were written with."""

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

SCHEMAS_MAX = 20  # that one page looks up
USES_MAX = 5  # subjects that are shown for one schema


def versions_of(
    context: PageContext, topic: str, contents: Iterable[DisplayContent]
) -> dict[str, list[tuple[str, int]]]:
    """Subject and version by schema id. Topics may share a schema: if this one has subjects with it, only those count.

    What the registry does not tell is left out, because the records can be shown without it.
    """
    ids = list(dict.fromkeys(each.schema for each in contents if each.schema.isdigit()))[:SCHEMAS_MAX]
    found: dict[str, list[tuple[str, int]]] = {}
    if ids:
        with suppress(MoldauError, PageError), registry(context) as client:
            for schema_id in ids:
                with suppress(RegistryRejected):
                    uses = client.uses(int(schema_id), topic=topic)
                    own = [use for use in uses if (named := topic_of(use[0])) and named.topic == topic]
                    found[schema_id] = (own or uses)[:USES_MAX]
    return found
