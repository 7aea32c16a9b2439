"""Which topic a subject belongs to, by the subject name strategies of Confluent's serializers."""

from __future__ import annotations

import re
from typing import NamedTuple

_CONTEXT = re.compile(r"\A:\.[^:]*:")
# A record's name has no hyphen. A namespace or a capital tells it from the end of a topic's name, as in orders-eu.
_RECORD_NAME = re.compile(r"\w+(\.\w+)+|[A-Z]\w*")


class SubjectTopic(NamedTuple):
    """`part` is key or value (TopicNameStrategy), or the name of a record (TopicRecordNameStrategy)."""

    topic: str
    part: str


def topic_of(subject: str) -> SubjectTopic | None:
    """None if the name has no topic in it, as with RecordNameStrategy. The topic need not exist."""
    topic, _, part = _CONTEXT.sub("", subject).rpartition("-")
    return SubjectTopic(topic, part) if topic and (part in ("key", "value") or _RECORD_NAME.fullmatch(part)) else None
