"""Keeps a consumer's side of an incremental fetch session with one broker (KIP-227). It does no I/O.

In a session, a request names only the partitions whose offsets have changed. The response omits each partition that has
no records to return and the same high watermark as before. Without a session, every request is a full fetch.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

from moldau.client.model import PartitionKey
from moldau.client.net.leader_cache import PartitionLeader
from moldau.core.base.errors import ErrorCode
from moldau.core.base.options import INT_MAX
from moldau.core.protocol.messages.fetch import (
    FetchPartition,
    FetchRequest,
    FetchResponse,
    FetchTopic,
    ForgottenTopic,
    PartitionData,
)

_NO_SESSION = 0
_FULL_EPOCH = 0  # opens a session, and closes the one that the request names
_FINAL_EPOCH = -1  # uses no session, and closes the one that the request names

# After these errors, a full fetch opens a new session.
SESSION_LOST = frozenset(
    {
        ErrorCode.FETCH_SESSION_ID_NOT_FOUND,
        ErrorCode.INVALID_FETCH_SESSION_EPOCH,
        ErrorCode.FETCH_SESSION_TOPIC_ID_ERROR,
    }
)


class ConsumerFetchSession:
    """Remembers what one broker was asked and what it has responded. At most one request may be in flight."""

    def __init__(self, leader_of: Callable[[PartitionKey], PartitionLeader | None], partition_max_bytes: int) -> None:
        self._leader_of = leader_of
        self._partition_max_bytes = partition_max_bytes
        self.fetch_sizes: Mapping[PartitionKey, int] = {}  # lower limits for single partitions
        self._id = _NO_SESSION
        self._sent_epoch = _FINAL_EPOCH
        self._next_epoch = _FULL_EPOCH
        self._offsets: dict[PartitionKey, int] = {}  # the fetch offsets that the broker knows
        self._topic_ids: dict[str, bytes] = {}
        self._topic_names: dict[bytes, str] = {}
        self._ends: dict[PartitionKey, tuple[int, int]] = {}  # the latest high watermarks and last stable offsets
        # The high watermarks of the partitions that the reader has found empty. An entry is removed when a request or a
        # response names its partition.
        self.idle: dict[PartitionKey, int] = {}

    def fill_request(self, request: FetchRequest, offsets: dict[PartitionKey, int], *, incremental: bool) -> None:
        """Make `request` fetch from `offsets`. With `incremental`, it opens or continues a session."""
        request.session_id = self._id
        request.session_epoch = self._sent_epoch = self._next_epoch if incremental else _FINAL_EPOCH
        self._next_epoch = _FULL_EPOCH  # if the response is lost, the state of the broker's session is unknown
        if self._sent_epoch <= _FULL_EPOCH:
            self._offsets = {}
            self._ends.clear()
            self.idle.clear()
        known = self._offsets
        request.forgotten_topics_data = self._forget(set(known).difference(offsets))
        request.topics = self._ask({key: offset for key, offset in offsets.items() if known.get(key) != offset})
        self._offsets = offsets

    def closing_request(self) -> FetchRequest | None:
        """Return the request that frees the session in the broker, or None if there is no session."""
        return None if self._id == _NO_SESSION else FetchRequest(session_id=self._id, session_epoch=_FINAL_EPOCH)

    def accept(self, response: FetchResponse) -> dict[PartitionKey, PartitionData]:
        """Advance the session by the response to its latest request, and return the response's partitions in order."""
        if response.error_code:
            if response.error_code == ErrorCode.FETCH_SESSION_ID_NOT_FOUND:
                self._id = _NO_SESSION
            return {}
        self._id = response.session_id
        results = {
            (topic.topic or self._topic_names.get(topic.topic_id, ""), data.partition_index): data
            for topic in response.responses
            for data in topic.partitions
        }
        if self._id == _NO_SESSION:
            return results
        self._next_epoch = self._sent_epoch % INT_MAX + 1
        for key, data in results.items():
            self.idle.pop(key, None)
            self._ends[key] = data.high_watermark, data.last_stable_offset
            if data.error_code:
                self._next_epoch = _FULL_EPOCH  # a full fetch sends the current leader epochs
        return results

    def omits_only_unchanged(self, response: FetchResponse) -> bool:
        """Return whether the partitions that an accepted response omits are known to be unchanged.

        A broker that throttles a consumer sends an empty response, whatever the partitions hold.
        """
        is_withheld = response.throttle_time_ms > 0 and not response.responses
        return self._id != _NO_SESSION and not response.error_code and not is_withheld

    def omitted(self, results: dict[PartitionKey, PartitionData]) -> dict[PartitionKey, PartitionData]:
        """Return the results that a full response would have had besides `results`, except for idle partitions."""
        keys = set(self._ends).difference(self.idle).difference(results)
        return {key: PartitionData(key[1], ErrorCode.NONE, *self._ends[key]) for key in keys}

    def _ask(self, offsets: dict[PartitionKey, int]) -> list[FetchTopic]:
        """Build the topic list of a request."""
        topics: dict[str, FetchTopic] = {}
        for key, offset in offsets.items():
            topic, partition = key
            leader = self._leader_of(key)
            assert leader is not None
            if topic not in topics:
                topics[topic] = FetchTopic(topic, leader.topic_id, [])
                self._topic_ids[topic] = leader.topic_id
                self._topic_names[leader.topic_id] = topic
            size = min(self.fetch_sizes.get(key, INT_MAX), self._partition_max_bytes)
            asked = FetchPartition(partition, leader.epoch, offset, partition_max_bytes=size)
            topics[topic].partitions.append(asked)
            self.idle.pop(key, None)
        return list(topics.values())

    def _forget(self, keys: set[PartitionKey]) -> list[ForgottenTopic]:
        """Remove partitions from the session, and build the list that tells the broker."""
        topics: dict[str, list[int]] = {}
        for key in keys:
            topics.setdefault(key[0], []).append(key[1])
            self._ends.pop(key, None)
            self.idle.pop(key, None)
        return [ForgottenTopic(topic, self._topic_ids[topic], partitions) for topic, partitions in topics.items()]
