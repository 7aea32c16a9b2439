"""Finds what a server shows only because its masks do not follow their data."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing

from moldau.client.config import Connection
from moldau.serialization.masks.lineage.survey import ClusterSurvey
from moldau.serialization.masks.resolver import ServerMasks
from moldau.serialization.masks.rules import MaskingRules, TopicMask


def find_exposures(rules: MaskingRules, connection: Connection, registry: str = "") -> list[str]:
    """Describe each topic and share that has parts which only `follow-origins` would hide.

    The internal topics of a program share one description, and come last. Raise MoldauError if the cluster cannot be
    read.
    """
    survey = ClusterSurvey(connection, registry)
    with closing(ServerMasks(rules.following_origins())) as masks:
        followed = masks.resolver(connection, registry).masks(survey.topics)
    return list(_exposures(survey, survey.login.by_full_name(rules), followed))


def _exposures(survey: ClusterSurvey, rules: MaskingRules, followed: dict[str, TopicMask]) -> Iterator[str]:
    """Yield the descriptions. `followed` has the mask that each topic would have."""

    def exposed(topic: str, full_name: str, wanted: TopicMask) -> str:
        own = rules.of(full_name)
        current = survey.as_shown(topic, own, own)
        parts = (part for part in survey.hidden_parts(topic, wanted) if not part.is_hidden_by(current))
        return ", ".join(dict.fromkeys(map(str, parts)))

    programs = set[str]()
    for topic, mask in followed.items():
        if not (parts := exposed(topic, survey.login.prefix + topic, mask)):
            continue
        if topic in survey.programs:
            programs.add(survey.programs[topic])
        else:
            yield f"{'view' if topic in survey.views else 'topic'} {topic}: {parts}"
    for share in survey.shares:
        if parts := exposed(share.topic, share.name, share.mask(followed[share.topic], rules)):
            yield f"share {share.name} of the topic {share.topic}: {parts}"
    yield from (f"program {program}: its internal topics" for program in sorted(programs))
