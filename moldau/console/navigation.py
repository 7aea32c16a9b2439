"""All pages of the console, in the order of the navigation."""

from __future__ import annotations

from moldau.console.page import ConsolePage
from moldau.console.pages import (
    acls,
    audit,
    brokers,
    bulk_delete,
    connectors,
    consumers,
    group,
    groups,
    messages,
    overview,
    produce,
    programs,
    quotas,
    reassignment,
    record,
    schemas,
    topic,
    topic_schemas,
    topic_settings,
    topics,
    trim,
    users,
)

PAGES: tuple[ConsolePage, ...] = (
    overview.PAGE,
    topics.PAGE,
    topic.PAGE,
    messages.PAGE,
    record.PAGE,
    produce.PAGE,
    topic_schemas.PAGE,
    consumers.PAGE,
    topic_settings.PAGE,
    trim.PAGE,
    bulk_delete.PAGE,
    groups.PAGE,
    group.PAGE,
    connectors.PAGE,
    programs.PAGE,
    schemas.PAGE,
    brokers.PAGE,
    reassignment.PAGE,
    users.PAGE,
    acls.PAGE,
    quotas.PAGE,
    audit.PAGE,
)
