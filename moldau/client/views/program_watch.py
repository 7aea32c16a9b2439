"""Finds out from a program's consumer group whether the program is stopped or blocked."""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial

from moldau.client.admin.metadata import ClusterState, cluster_state
from moldau.client.admin.offsets import list_offsets
from moldau.client.config import Connection
from moldau.client.errors import NotFound
from moldau.client.groups.group_admin import one_group
from moldau.client.groups.lag_time import record_times
from moldau.client.model import GroupDescription
from moldau.client.net.broker_pool import BrokerPool
from moldau.client.pipeline.discovery import MANIFEST_SUFFIX, internal_by_name
from moldau.client.pipeline.model import HEALTH_TIMEOUT_MS
from moldau.client.pipeline.progress import waiting_partitions
from moldau.client.pipeline.read_lag import ExtentReader
from moldau.core.base.errors import MoldauError

CHECK_INTERVAL_S = 10
_STOPPED = "is not running"


class ProgramWatch:
    """Checks stream programs. It asks the brokers about each program at most once in `CHECK_INTERVAL_S`."""

    def __init__(self, connection: Connection, clock: Callable[[], float] = time.time) -> None:
        self._connection = connection
        self._clock = clock
        self._problems: dict[str, str] = {}
        self._checked_s = clock()

    def problem(self, program: str) -> str:
        """Return a phrase such as "is not running". Return "" if the program is healthy or cannot be checked."""
        if abs(self._clock() - self._checked_s) >= CHECK_INTERVAL_S:
            self._problems, self._checked_s = {}, self._clock()
        if program not in self._problems:
            self._problems[program] = ""
            with suppress(MoldauError), BrokerPool(self._connection) as brokers:
                self._problems[program] = self._check(brokers, program)
        return self._problems[program]

    def _check(self, brokers: BrokerPool, program: str) -> str:
        """Ask the brokers for a program's problem. Raise KafkaError if the user may not describe its group."""
        try:
            group = one_group(brokers, program)
        except NotFound:
            # Either the group has expired, or the program belongs to another tenant. The program's manifest topic
            # is visible only in the first case.
            has_manifest = any(topic.name == program + MANIFEST_SUFFIX for topic in cluster_state(brokers).topics)
            return _STOPPED if has_manifest else ""
        return self._delay(brokers, cluster_state(brokers), group) if group.members else _STOPPED

    def _delay(self, brokers: BrokerPool, state: ClusterState, group: GroupDescription) -> str:
        """Describe an input whose next record is older than the health timeout. Return "" if there is none.

        A query cannot wait to see whether the offsets advance, so it cannot tell a blocked program from a slow one.
        """
        # The records of internal topics have event times, which do not say how long a record has waited.
        inputs = {topic for topic, _ in group.owners} - internal_by_name(state.topics)
        state = replace(state, topics=tuple(topic for topic in state.topics if topic.name in inputs))
        offsets = {key: offset for key, offset in group.committed.items() if key in state.leaders}
        extents, now_ms = ExtentReader().read(brokers, state, offsets.items()), int(self._clock() * 1000)
        # Use the first unread data record. The committed offset may point to a much older transaction marker.
        firsts = {key: scan.first or scan.start for (key, _), scan in extents.scans.items()}
        times = record_times(partial(list_offsets, brokers, state.leaders), firsts, now_ms)
        overdue = {key: extents.unread(key, offsets[key]) for key in times if now_ms - times[key] > HEALTH_TIMEOUT_MS}
        waiting = next(waiting_partitions(overdue, offsets, extents, group, 0), None)
        return f"is blocked or far behind at offset {waiting.offset} of {waiting.name}" if waiting else ""
