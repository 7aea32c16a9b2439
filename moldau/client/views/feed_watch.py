"""Finds out whether a view's program, or anything that feeds it, has failed.

The cluster shows the view's program, the programs of the views that it reads, and mirrors. For connectors and for
programs without views, see `failed_feeds`.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import replace
from functools import partial

from moldau.client.admin.configs import mirror_config_values
from moldau.client.admin.metadata import ClusterState, cluster_operations, cluster_state
from moldau.client.admin.offsets import list_offsets
from moldau.client.config import Connection
from moldau.client.diagnostics.mirror_health import may_see_mirrors
from moldau.client.errors import NotFound
from moldau.client.groups.group_admin import one_group
from moldau.client.groups.lag_time import record_times
from moldau.client.mirrors.mirror_admin import mirror_status
from moldau.client.model import GroupDescription
from moldau.client.net.broker_pool import BrokerPool
from moldau.client.pipeline.discovery import MANIFEST_SUFFIX, internal_by_name, topics_of
from moldau.client.pipeline.failed_feeds import read_failed_feeds
from moldau.client.pipeline.model import HEALTH_TIMEOUT_MS, NodeKind
from moldau.client.pipeline.progress import waiting_partitions
from moldau.client.pipeline.read_lag import ExtentReader
from moldau.client.views.declaration import ViewDeclaration
from moldau.client.views.store import read_declarations
from moldau.core.base.errors import KafkaError, MoldauError
from moldau.core.protocol.mirrors import MIRROR

CHECK_INTERVAL_S = 10
_STOPPED = "is not running"

_Part = tuple[NodeKind, str]


class FeedWatch:
    """Checks what feeds views. It asks the brokers about each view at most once in `CHECK_INTERVAL_S`."""

    def __init__(self, connection: Connection, feeds_dir: str = "", clock: Callable[[], float] = time.time) -> None:
        self._connection = connection
        self._feeds_dir = feeds_dir
        self._clock = clock
        self._problems: dict[str, dict[_Part, str]] = {}  # by the view's topic
        self._checked_s = clock()

    def problems(self, view: ViewDeclaration) -> list[str]:
        """Return clauses such as "its program 'a' is not running". What cannot be checked counts as healthy."""
        return self._with_failed_feeds(dict(self._in_cluster(view)), view.topic_id, view.program)

    def problems_of_topic(self, topic_id: str) -> list[str]:
        """Return a clause for each failed or blocked part that feeds a topic which is not a view."""
        return self._with_failed_feeds({}, topic_id, "")

    def _with_failed_feeds(self, problems: dict[_Part, str], topic_id: str, program: str) -> list[str]:
        """Add the parts that the platform reports as failed or blocked, and return a clause for each problem."""
        feeds = read_failed_feeds(topic_id, self._feeds_dir)
        feeds = [feed for feed in feeds if (feed.kind, feed.name) not in problems]
        shows_names = bool(feeds) and self._may_describe_cluster()
        for feed in feeds:
            problems[feed.kind, feed.name if shows_names else ""] = "is blocked" if feed.is_blocked else "has failed"
        return [f"{_subject(kind, name, program)} {phrase}" for (kind, name), phrase in problems.items()]

    def _may_describe_cluster(self) -> bool:
        with suppress(MoldauError), BrokerPool(self._connection) as brokers:
            return not self._connection.tenant and "DESCRIBE" in cluster_operations(brokers)
        return False

    def _in_cluster(self, view: ViewDeclaration) -> dict[_Part, str]:
        """Return the problems that the brokers have recently shown, as a phrase for each part."""
        if abs(self._clock() - self._checked_s) >= CHECK_INTERVAL_S:
            self._problems = {}
            self._checked_s = self._clock()
        if view.topic not in self._problems:
            problems = self._problems[view.topic] = {}
            with suppress(MoldauError), BrokerPool(self._connection) as brokers:
                problems.update(self._walk_upstream(brokers, view))
        return self._problems[view.topic]

    def _walk_upstream(self, brokers: BrokerPool, view: ViewDeclaration) -> Iterator[tuple[_Part, str]]:
        """Yield the problems of the view's writer, then of the writers of its inputs, and so on."""
        state = cluster_state(brokers)
        unvisited = {topic.name for topic in state.topics} - internal_by_name(state.topics)
        topics = {view.topic}
        views = {view.topic: view}
        while topics:
            unvisited -= topics
            mirrors = {topic: name for topic, name in mirror_config_values(brokers, topics, MIRROR).items() if name}
            if may_see_mirrors(state, in_tenant=bool(self._connection.tenant)):
                yield from _mirror_problems(brokers, mirrors)
            # The program of a mirrored view runs at the mirror's source.
            programs = {declared.program for topic, declared in views.items() if topic not in mirrors}
            topics = set()
            for program in sorted(filter(None, programs)):
                with suppress(KafkaError):  # the user may not describe this program's group
                    phrase, inputs = self._check(brokers, state, program)
                    topics |= unvisited.intersection(inputs)
                    if phrase:
                        yield (NodeKind.PROGRAM, program), phrase
            views = read_declarations(self._connection, topics) if topics else {}

    def _check(self, brokers: BrokerPool, state: ClusterState, program: str) -> tuple[str, list[str]]:
        """Return a program's problem, which is "" if it is healthy, and its input topics."""
        try:
            group = one_group(brokers, program)
        except NotFound:
            # Either the group has expired, or the program belongs to another tenant. The program's manifest topic
            # is visible only in the first case.
            has_manifest = any(topic.name == program + MANIFEST_SUFFIX for topic in state.topics)
            return _STOPPED if has_manifest else "", []
        if not group.members:
            return _STOPPED, topics_of(group)
        # Use the assigned topics, because a group keeps its offsets for topics that it no longer reads.
        return self._delay(brokers, state, group), [topic for topic, _ in group.owners]

    def _delay(self, brokers: BrokerPool, state: ClusterState, group: GroupDescription) -> str:
        """Describe an input whose next record is older than the health timeout. Return "" if there is none.

        A query cannot wait to see whether the offsets advance, so it cannot tell a blocked program from a slow one.
        """
        # The records of internal topics have event times, which do not say how long a record has waited.
        inputs = {topic for topic, _ in group.owners} - internal_by_name(state.topics)
        state = replace(state, topics=tuple(topic for topic in state.topics if topic.name in inputs))
        offsets = {key: offset for key, offset in group.committed.items() if key in state.leaders}
        extents = ExtentReader().read(brokers, state, offsets.items())
        now_ms = int(self._clock() * 1000)
        # Use the first unread data record. The committed offset may point to a much older transaction marker.
        firsts = {key: scan.first or scan.start for (key, _), scan in extents.scans.items()}
        times = record_times(partial(list_offsets, brokers, state.leaders), firsts, now_ms)
        overdue = {key: extents.unread(key, offsets[key]) for key in times if now_ms - times[key] > HEALTH_TIMEOUT_MS}
        waiting = next(waiting_partitions(overdue, offsets, extents, group, 0), None)
        return f"is blocked or far behind at offset {waiting.offset} of {waiting.name}" if waiting else ""


def _mirror_problems(brokers: BrokerPool, mirrors: dict[str, str]) -> Iterator[tuple[_Part, str]]:
    """Yield the mirrors that cannot copy one of these topics. `mirrors` has the name of each topic's mirror."""
    for name in sorted(set(mirrors.values())):
        with suppress(KafkaError, NotFound):
            status = mirror_status(brokers, name)
            troubled = {partition.topic for partition in status.partitions if partition.problem}
            if status.is_source_unreachable or mirrors.keys() & troubled.union(status.conflicts):
                yield (NodeKind.MIRROR, name), "cannot copy"


def _subject(kind: NodeKind, name: str, program: str) -> str:
    """Return how a warning about a view refers to a part. The name is empty if the user may not see it."""
    if kind is NodeKind.PROGRAM and name and name == program:
        return f"its program {name!r}"
    noun = "connector" if kind in (NodeKind.SOURCE, NodeKind.SINK) else kind
    return f"the {noun} {name!r}, which feeds it," if name else f"a {noun} that feeds it"
