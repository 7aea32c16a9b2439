"""Derives a subject's topic from its name, following the subject name strategies of Confluent's serializers."""

from __future__ import annotations

import re
from typing import NamedTuple

_CONTEXT = re.compile(r"\A:\.[^:]*:")
# A record's name has no hyphen, and has a namespace or a leading capital. That distinguishes it from the end of a topic
# name such as orders-eu.
_RECORD_NAME = re.compile(r"\w+(\.\w+)+|[A-Z]\w*")


class SubjectTopic(NamedTuple):
    """The topic in a subject's name.

    `part` is `key` or `value` (TopicNameStrategy), or a record's name (TopicRecordNameStrategy).
    """

    topic: str
    part: str


def topic_of(subject: str) -> SubjectTopic | None:
    """Extract the topic from a subject's name. The topic need not exist.

    Return None if the subject's name contains no topic, as with RecordNameStrategy.
    """
    topic, _, part = _CONTEXT.sub("", subject).rpartition("-")
    return SubjectTopic(topic, part) if topic and (part in ("key", "value") or _RECORD_NAME.fullmatch(part)) else None
