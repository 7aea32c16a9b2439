"""Predicts the topics that a change data capture connector will write, from its settings.

The connector creates a topic only when it writes the first record, so an empty table has no topic. A program that reads
the topic would wait for it. With `--once`, the program would fail. So `moldau up` creates the topic in advance if
anything in the platform file reads it.
"""

from __future__ import annotations

import re
from collections.abc import Mapping

_PLAIN_TABLE = re.compile(r"([\w-]+)\\?\.([\w-]+)", re.ASCII)


def captured_topics(settings: Mapping[str, str]) -> list[str]:
    """Return the topics of the tables that `table.include.list` names without a pattern."""
    if not {"database.hostname", "topic.prefix", "table.include.list"} <= settings.keys():
        return []
    if any(name.startswith("topic.creation.") for name in settings):
        return []  # let the connector create the topics, so that its topic.creation.* settings apply
    tables = (_PLAIN_TABLE.fullmatch(name.strip()) for name in settings["table.include.list"].split(","))
    delimiter = settings.get("topic.delimiter", ".")
    return [delimiter.join((settings["topic.prefix"], *table.groups())) for table in tables if table]
