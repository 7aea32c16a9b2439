"""Simulates brokers on which a program commits continuously, while a query chooses its end offsets.

The program's writes are planned in advance, each with its time. Time is virtual, and passes while the query waits for a
response. As in Kafka, a transaction's markers follow all its records, and precede the program's next transaction.
"""

from __future__ import annotations

import random
from bisect import bisect_right
from dataclasses import dataclass
from functools import partial
from operator import attrgetter
from types import SimpleNamespace
from typing import Any, NamedTuple
from unittest.mock import patch

from moldau.client.model import EARLIEST, PartitionKey
from moldau.client.net.broker_pool import BrokerPool
from moldau.core.protocol.messages.fetch import FetchRequest
from moldau.core.protocol.messages.list_offsets import ListOffsetsRequest
from moldau.core.protocol.messages.list_transactions import ListTransactionsResponse, TransactionState
from moldau.sql.limits import Limits
from moldau.sql.report import ScanReport
from moldau.sql.topics import snapshots

VIEWS = ("debits", "credits")
PRODUCER_ID = 7
_PLANNED_S = 5


@dataclass(frozen=True)
class Setting:
    """The cluster, the user's rights, and the average times of a round trip and of the three phases of a commit."""

    brokers: int = 1
    partitions: int = 6
    may_describe: bool = True
    round_trip_s: float = 0.001
    idle_s: float = 0.06
    records_s: float = 0.025
    markers_s: float = 0.015


class Outcome(NamedTuple):
    is_one_commit: bool  # whether the query reads all records up to one commit, and no others
    is_current: bool  # whether it reads every commit that was acknowledged before it began
    has_warning: bool
    elapsed_s: float


class _Batch(NamedTuple):
    time_s: float
    commit: int
    is_control: bool
    base_offset: int
    next_offset: int
    producer_id: int = PRODUCER_ID
    is_transactional: bool = True


class SnapshotSimulation(BrokerPool):
    """Takes the place of the query's connections and of its clock."""

    def __init__(self, seed: int, setting: Setting) -> None:
        self._random = random.Random(seed)
        self._setting = setting
        self._now_s = self._random.uniform(0.2, 0.4)
        self._logs: dict[PartitionKey, list[_Batch]] = {
            (view, partition): [] for view in VIEWS for partition in range(setting.partitions)
        }
        self._states = [(0.0, "Empty")]
        self._acknowledged_s: list[float] = []
        share = self._random.choice((0.1, 0.5, 1))
        while self._states[-1][0] < _PLANNED_S:
            self._plan_commit(share)
        self._plan_commit(1)  # the query ends earlier, so every partition has an unread record

    def run(self) -> Outcome:
        """Let a query choose its end offsets, and judge them."""
        began_s = self._now_s
        partitions = [
            SimpleNamespace(partition_index=index, leader_id=index % self._setting.brokers)
            for index in range(self._setting.partitions)
        ]
        topics = {view: SimpleNamespace(topic_id=view.encode(), partitions=partitions) for view in VIEWS}
        clock = SimpleNamespace(monotonic=lambda: self._now_s)
        with patch.multiple(snapshots, time=clock, read_batches=lambda batches, cut_tail: batches):
            taken = snapshots._Partitions(self, topics, Limits(), ScanReport()).snapshots()
        ends = [(log, taken[view].ranges[partition].stop) for (view, partition), log in self._logs.items()]
        last_read = max((log[end - 1].commit for log, end in ends if end), default=-1)
        first_unread = min(log[end].commit for log, end in ends)
        return Outcome(
            is_one_commit=last_read < first_unread,
            is_current=self._acknowledged_s[first_unread] > began_s,
            has_warning=any(snapshot.may_be_torn for snapshot in taken.values()),
            elapsed_s=self._now_s - began_s,
        )

    def nodes(self) -> dict[int, Any]:
        return dict.fromkeys(range(self._setting.brokers))

    def node(self, node_id: int) -> Any:
        send = partial(self._send, node_id)
        return SimpleNamespace(send=send, receive=self._receive, ask=lambda request, _: self._receive(send(request)))

    def _plan_commit(self, share: float) -> None:
        """Plan the next transaction, which writes to about `share` of the partitions."""
        begin_s = self._states[-1][0] + self._about(self._setting.idle_s)
        commit_s = begin_s + self._about(self._setting.records_s)
        end_s = commit_s + self._about(self._setting.markers_s)
        for log in self._logs.values():
            if self._random.random() < share:
                times = [self._random.uniform(begin_s, commit_s) for _ in range(self._random.choice((1, 1, 2)))]
                for time_s in (*sorted(times), self._random.uniform(commit_s, end_s)):
                    log.append(_Batch(time_s, len(self._acknowledged_s), time_s > commit_s, len(log), len(log) + 1))
        self._acknowledged_s.append(commit_s)
        self._states += [(begin_s, "Ongoing"), (commit_s, "PrepareCommit"), (end_s, "CompleteCommit")]

    def _about(self, average_s: float) -> float:
        return average_s * self._random.uniform(0.5, 1.5)

    def _send(self, node_id: int, request: Any) -> tuple[float, Any]:
        """Return the response to a request, and the time at which the response arrives."""
        time_s = self._now_s + self._about(self._setting.round_trip_s / 2)
        if isinstance(request, ListOffsetsRequest):
            response = self._list_offsets(request, time_s)
        elif isinstance(request, FetchRequest):
            if not any(part.records for topic in self._fetch(request, time_s).responses for part in topic.partitions):
                time_s += request.max_wait_ms / 1000
            response = self._fetch(request, time_s)
        else:
            _, state = self._states[bisect_right(self._states, (time_s,)) - 1]
            is_listed = self._setting.may_describe and node_id == 0
            states = [TransactionState("program", PRODUCER_ID, state)] if is_listed else []
            response = ListTransactionsResponse(transaction_states=states)
        return time_s + self._about(self._setting.round_trip_s / 2), response

    def _receive(self, pending: tuple[float, Any], _response_type: object = None) -> Any:
        arrival_s, response = pending
        self._now_s = max(self._now_s, arrival_s)
        return response

    def _log_at(self, key: PartitionKey, time_s: float) -> list[_Batch]:
        return self._logs[key][: bisect_right(self._logs[key], time_s, key=attrgetter("time_s"))]

    def _list_offsets(self, request: ListOffsetsRequest, time_s: float) -> Any:
        def listed(view: str, asked: Any) -> Any:
            log = [] if asked.timestamp == EARLIEST else self._log_at((view, asked.partition_index), time_s)
            while request.isolation_level and log and not log[-1].is_control:
                log.pop()
            return SimpleNamespace(partition_index=asked.partition_index, error_code=0, offset=len(log), timestamp=-1)

        topics = [
            SimpleNamespace(name=topic.name, partitions=[listed(topic.name, asked) for asked in topic.partitions])
            for topic in request.topics
        ]
        return SimpleNamespace(topics=topics)

    def _fetch(self, request: FetchRequest, time_s: float) -> Any:
        def fetched(view: str, asked: Any) -> Any:
            log = self._log_at((view, asked.partition), time_s)
            return SimpleNamespace(
                partition_index=asked.partition,
                error_code=0,
                high_watermark=len(log),
                records=log[asked.fetch_offset :],
            )

        topics = [
            SimpleNamespace(topic=topic.topic, partitions=[fetched(topic.topic, asked) for asked in topic.partitions])
            for topic in request.topics
        ]
        return SimpleNamespace(responses=topics)
