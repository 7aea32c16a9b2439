"""Finds the cut topics of a program's source topics, and the offsets from which to read them.

Every readable cut topic is a candidate, because routing transforms can give a table's topic any name.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from contextlib import closing
from typing import NamedTuple

from moldau.client.admin.metadata import topic_metadata
from moldau.client.config import Connection
from moldau.client.cuts.format import Cut
from moldau.client.cuts.search import CutSearch, StoredCut
from moldau.client.model import PartitionKey, is_authorized
from moldau.client.net.broker_pool import BrokerPool
from moldau.core.base.ids import uuid_text
from moldau.security.acl import AclOperation
from moldau.security.roles import CUT_TOPIC_PREFIX
from moldau.streams.runtime.cuts.gate import GateCut, Offsets


class CutTopic(NamedTuple):
    """A cut topic with its newest cut. `source_ids` has the ids of the program's source topics."""

    name: str
    newest: StoredCut
    source_ids: Mapping[str, str]

    @property
    def sources(self) -> set[str]:
        return self.sources_in(self.newest.cut)

    def sources_in(self, cut: Cut) -> set[str]:
        """Return the source topics that a cut covers. An earlier topic with the same name does not count."""
        return {topic for topic, ends in cut.topics.items() if self.source_ids.get(topic) == ends.id}

    def for_gate(self, cut: Cut, partitions: Collection[PartitionKey]) -> GateCut:
        """Reduce a cut to these partitions. A partition that was added after the cut ends at offset 0."""
        ends = dict.fromkeys(partitions, 0)
        for topic in self.sources_in(cut):
            for number, end in enumerate(cut.topics[topic].ends):
                if (topic, number) in ends:
                    ends[topic, number] = end
        return GateCut(ends, cut.whole)


def find_cut_topics(connection: Connection, sources: Collection[str]) -> list[CutTopic]:
    """Return the readable cut topics whose newest cut covers one of `sources`. Raise MoldauError on failure."""
    with BrokerPool(connection) as brokers:
        topics = {topic.name or "": topic for topic in topic_metadata(brokers, None).topics}
    ids = {name: uuid_text(topic.topic_id) for name, topic in topics.items() if name in sources}
    found = []
    for name, topic in sorted(topics.items()):
        if name.startswith(CUT_TOPIC_PREFIX) and is_authorized(topic.topic_authorized_operations, AclOperation.READ):
            with closing(CutSearch(connection, name)) as search:
                newest = search.newest()
            if newest is not None:
                found.append(CutTopic(name, newest, ids))
    return [topic for topic in found if topic.sources]


def resume_offset(connection: Connection, topic: CutTopic, fed: Offsets) -> int:
    """Return the offset of the last cut whose records were all fed. Raise MoldauError on failure."""
    with closing(CutSearch(connection, topic.name)) as search:
        return search.last_offset(lambda cut: topic.for_gate(cut, fed).is_reached(fed), topic.newest)
