"""Determines consistent end offsets for all topics that a query reads."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field

from moldau.client.admin.metadata import topic_metadata
from moldau.client.admin.offsets import list_offsets
from moldau.client.admin.transactions import producer_states
from moldau.client.config import Connection
from moldau.client.errors import UNKNOWN_TOPIC, raise_for_error
from moldau.client.model import EARLIEST, LATEST, PartitionKey, operation_names
from moldau.client.net.broker_pool import BrokerPool
from moldau.core.base.errors import ErrorCode, MoldauError
from moldau.core.protocol.batch import read_batches
from moldau.core.protocol.messages.fetch import FetchPartition, FetchRequest, FetchResponse, FetchTopic, PartitionData
from moldau.core.protocol.messages.metadata import MetadataResponseTopic
from moldau.sql.errors import QueryError
from moldau.sql.limits import Limits
from moldau.sql.report import ScanReport
from moldau.sql.topics.transaction_tail import TransactionTail

_POLL_S = 0.005
_WAIT_MS = 5
_ONGOING = "Ongoing"
_UNKNOWN = "Unknown"  # the state of a transaction that no coordinator has reported
_FETCH_BYTES = 4 << 20

_Tails = Mapping[PartitionKey, TransactionTail]


@dataclass
class TopicSnapshot:
    """The offset ranges of a topic that a query reads.

    `ranges` lacks the partitions that were offline. `skipped` has the first offset of each transaction to leave out, by
    partition and producer id. `may_be_torn` means that the ranges may include only a part of a transaction.
    """

    topic_id: bytes
    partition_count: int
    taken_s: float
    ranges: dict[int, range] = field(default_factory=dict)
    skipped: dict[int, dict[int, int]] = field(default_factory=dict)
    with_open_transaction: list[int] = field(default_factory=list)
    may_be_torn: bool = False


def take_snapshots(
    connection: Connection,
    name: str,
    may_use: Callable[[str], bool],
    limits: Limits,
    report: ScanReport,
    listed: Sequence[MetadataResponseTopic] = (),
) -> dict[str, TopicSnapshot]:
    """Return the offset ranges to read from the topic `name`, and from other readable topics that the query may use.

    `listed` is the metadata of all topics, if the caller has just requested it.
    """
    with BrokerPool(connection) as brokers:
        listed = listed or topic_metadata(brokers, None).topics
        [requested] = [topic for topic in listed if topic.name == name] or topic_metadata(brokers, [name]).topics
        if requested.error_code in (*UNKNOWN_TOPIC, ErrorCode.INVALID_TOPIC_EXCEPTION):
            raise QueryError(f"topic {name} does not exist. SHOW TABLES lists the tables.")
        raise_for_error(requested.error_code, resource=f"topic {name}")
        others = {
            topic.name: topic
            for topic in listed
            if topic.name and may_use(topic.name) and "READ" in operation_names(topic.topic_authorized_operations)
        }
        return _Partitions(brokers, others | {name: requested}, limits, report).snapshots()


class _Partitions:
    """Finds end offsets for the partitions of several topics, such that no transaction is read only in part.

    An attempt fails if a commit overlaps it, and a program commits ten times a second. Each step therefore asks all
    brokers at once, so that an attempt does not take longer in a larger cluster.

    A partition whose offsets cannot be listed counts as offline, and is not asked again.
    """

    def __init__(
        self, brokers: BrokerPool, topics: Mapping[str, MetadataResponseTopic], limits: Limits, report: ScanReport
    ) -> None:
        self._brokers = brokers
        self._topics = topics
        self._limits = limits
        self._report = report
        self._leaders = {
            (name, partition.partition_index): partition.leader_id
            for name, topic in topics.items()
            for partition in topic.partitions
        }

    def snapshots(self) -> dict[str, TopicSnapshot]:
        """Determine the offset range of every partition, and return the snapshots by topic name."""
        starts = self._offsets(EARLIEST)
        tails = self._tails()
        self._wait_for_skipped(tails)
        now_s = time.monotonic()
        topics = {
            name: TopicSnapshot(topic.topic_id, len(topic.partitions), now_s) for name, topic in self._topics.items()
        }
        for key in sorted(self._leaders):
            snapshot = topics[key[0]]
            partition = key[1]
            tail = tails[key]
            snapshot.ranges[partition] = range(starts[key], tail.end)
            snapshot.skipped[partition] = tail.skipped
            snapshot.may_be_torn |= tail.may_be_torn or tail.is_unconfirmed
            if tail.end < tail.high_watermark and (tail.hides_records or tail.may_be_torn):
                snapshot.with_open_transaction.append(partition)
        return topics

    def _tails(self) -> _Tails:
        """Find the end of each partition. Retry while a commit is in progress, up to `transaction_wait_s`."""
        deadline_s = time.monotonic() + self._limits.transaction_wait_s
        while True:
            is_last = time.monotonic() >= deadline_s
            stable = self._offsets(LATEST, read_committed=True)
            high = self._offsets(LATEST)
            # Equal readings prove that no transaction was open between them, so a third reading is not needed.
            later = high if high == stable else self._offsets(LATEST)
            tails = {key: TransactionTail(stable[key], stable[key], high[key], later[key]) for key in later}
            for _ in self._follow(tails, deadline_s):
                if not is_last and any(tail.may_be_torn for tail in tails.values()):
                    break
            else:
                return tails

    def _follow(self, tails: _Tails, deadline_s: float) -> Iterator[None]:
        """Fetch each partition's newest batches until its end offset is decided.

        If a transaction has no commit or abort marker yet, ask its coordinator for its state. An ongoing transaction is
        left out of the query. A transaction with an unknown state is left out after `commit_skew_s`. For any other
        state, wait for the marker until the deadline.

        Yield after each round of fetches.
        """
        silent_at_s = time.monotonic() + self._limits.commit_skew_s
        left = {key: tail for key, tail in tails.items() if not tail.is_decided}
        states: dict[int, str] = {}
        while left:
            self._report.check()
            sent_s = time.monotonic()
            # Fetch again even if the coordinator has reported "Ongoing". That state may belong to the producer's next
            # transaction. In that case, this fetch returns the marker that ended the previous transaction.
            responses = dict(self._fetch(left, 0 if set(states.values()) == {_ONGOING} else _WAIT_MS))
            for key, response in responses.items():
                for batch in read_batches(response.records or b"", cut_tail=True):
                    tails[key].add(batch)
            open_states = {_ONGOING, _UNKNOWN} if sent_s >= silent_at_s else {_ONGOING}
            for key, tail in list(left.items()):
                data = responses.get(key)
                is_idle = data and tail.position >= data.high_watermark
                own_states = set(map(states.get, tail.open_producers))
                if tail.is_decided or (is_idle and own_states <= open_states):
                    left.pop(key).is_unconfirmed = _UNKNOWN in own_states
                elif data is None or sent_s > max(deadline_s, silent_at_s):
                    left.pop(key).may_be_torn = True
            yield
            if set(states.values()) != {_UNKNOWN} or sent_s >= silent_at_s:
                states = self._states(left)
            # Skip transactions only if none is known to be ending. A commit is acknowledged before its markers are
            # written, and a query that starts after the acknowledgement must see the committed records.
            if set(states.values()) <= {_ONGOING, _UNKNOWN}:
                TransactionTail.skip_shared_transactions(tails.values())
            left = {key: tail for key, tail in left.items() if not tail.is_decided}

    def _states(self, tails: _Tails) -> dict[int, str]:
        """Ask the coordinators for the states of the transactions that look open, and return them by producer id."""
        states = {producer_id: _UNKNOWN for tail in tails.values() for producer_id in tail.open_producers}
        with suppress(MoldauError):
            states |= producer_states(self._brokers, list(states)) if states else {}
        return states

    def _wait_for_skipped(self, tails: _Tails) -> None:
        """Wait for the open transactions that block the query from reading later, committed records.

        Brokers do not return those records until the open transactions end. After the timeout, the query reads a
        blocked partition only up to its last stable offset.
        """
        deadline_s = time.monotonic() + self._limits.transaction_wait_s
        while any(tail.skipped for tail in tails.values()):
            stable = self._offsets(LATEST, read_committed=True)
            blocked = {key: offset for key, offset in stable.items() if offset < tails[key].end}
            if not blocked or time.monotonic() >= deadline_s:
                for key, offset in blocked.items():
                    tails[key].end = offset
                    tails[key].may_be_torn = True
                return
            time.sleep(_POLL_S)

    def _offsets(self, timestamp: int, *, read_committed: bool = False) -> dict[PartitionKey, int]:
        """List each partition's offset for `timestamp`, and forget the partitions that do not answer."""
        self._report.check()
        times = dict.fromkeys(self._leaders, timestamp)
        listed = list_offsets(self._brokers, self._leaders, times, read_committed=read_committed)
        self._leaders = {key: self._leaders[key] for key in listed}
        return {key: offset for key, (offset, _) in listed.items()}

    def _fetch(self, tails: _Tails, wait_ms: int) -> Iterator[tuple[PartitionKey, PartitionData]]:
        """Fetch each partition's next batches, and yield the successful responses.

        BulkReader is not used, because it drops transaction markers.
        """
        by_leader: dict[int, dict[str, FetchTopic]] = {}
        for (name, partition), tail in tails.items():
            topics = by_leader.setdefault(self._leaders[name, partition], {})
            topic = topics.setdefault(name, FetchTopic(name, self._topics[name].topic_id, []))
            topic.partitions.append(FetchPartition(partition, -1, tail.position, partition_max_bytes=_FETCH_BYTES))
        requests = {
            leader: FetchRequest(
                max_wait_ms=wait_ms, min_bytes=1, max_bytes=4 * _FETCH_BYTES, topics=list(topics.values())
            )
            for leader, topics in by_leader.items()
        }
        names = {topic.topic_id: name for name, topic in self._topics.items()}
        for response in self._brokers.ask_nodes(requests, FetchResponse).values():
            for fetched in response.responses:
                name = fetched.topic or names[fetched.topic_id]
                yield from (((name, data.partition_index), data) for data in fetched.partitions if not data.error_code)
