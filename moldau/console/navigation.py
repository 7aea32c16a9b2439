"""All pages of the console, in the order of the navigation."""

from __future__ import annotations

from moldau.console.page import ConsolePage
from moldau.console.pages import (
    acls,
    audit,
    brokers,
    chosen_topics,
    connectors,
    consumers,
    group,
    groups,
    messages,
    moves,
    overview,
    produce,
    quotas,
    schemas,
    topic,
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
    produce.PAGE,
    consumers.PAGE,
    topic_settings.PAGE,
    trim.PAGE,
    chosen_topics.PAGE,
    groups.PAGE,
    group.PAGE,
    connectors.PAGE,
    schemas.PAGE,
    brokers.PAGE,
    moves.PAGE,
    users.PAGE,
    acls.PAGE,
    quotas.PAGE,
    audit.PAGE,
)
