"""The lag of a sink connector, also of one that failed before its first commit and has no consumer group."""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping
from typing import NamedTuple

from moldau.client.connect_rest import ConnectorStatus
from moldau.console.page import Context
from moldau.console.pages.topics import survey
from moldau.console.services import sink_group
from moldau.console.watching import seen


class SinkLag(NamedTuple):
    """`records` is None where it is not known; `group` is empty where the user sees no such group."""

    records: int | None
    group: str


def sink_lag(context: Context, sink: ConnectorStatus) -> SinkLag:
    """Records in the topics that the user may see. Without a committed offset, a sink starts at the oldest record."""
    name = sink_group(sink)
    group = seen(context.login).value.groups.get(name)
    found = context.login.survey("topics", survey).value
    keys = [key for topic in subscribed(sink.config, found.topics) for key in found.topics[topic].keys]
    committed = {} if group is None else group.group.committed
    # A group that the user may not see looks like one that does not exist.
    if not keys or any(key not in found.ends for key in keys) or (group is None and not sink.failed):
        return SinkLag(None, name if group else "")
    records = sum(max(0, found.ends[key] - max(committed.get(key, 0), found.starts.get(key, 0))) for key in keys)
    return SinkLag(records, name if group else "")


def subscribed(config: Mapping[str, str], topics: Collection[str]) -> list[str]:
    """Those of `topics` that a sink with this configuration reads."""
    named = {each.strip() for each in config.get("topics", "").split(",")}
    try:
        pattern = re.compile(config.get("topics.regex", ""))
    except re.error:  # a Java worker accepts expressions that Python does not
        return []
    return [topic for topic in topics if topic in named or pattern.fullmatch(topic)]
