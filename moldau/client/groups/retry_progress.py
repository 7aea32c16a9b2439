"""Tracks how far `moldau group retry` has read a dead-letter partition, and detects truncation (KIP-320).

An offset alone is not enough, because a truncated or recreated log reuses offsets for other records. The metadata of
the committed offset therefore holds the topic's id, and each leader epoch with the first offset that was read in it:

    TOPIC_ID EPOCH@OFFSET EPOCH@OFFSET ...

Earlier epochs are stored too, because the leader's log may lack the last epoch that was read. The two logs then diverge
no later than where that epoch began.
"""

from __future__ import annotations

import re
import time
from contextlib import closing
from typing import NamedTuple

from moldau.client.config import Connection
from moldau.client.errors import Unreachable, raise_for_error
from moldau.client.model import PartitionKey
from moldau.client.net.leader_cache import LeaderCache
from moldau.core.base.errors import ErrorCode, KafkaError
from moldau.core.protocol.messages.offset_for_leader_epoch import (
    OffsetForLeaderEpochRequest,
    OffsetForLeaderEpochResponse,
    OffsetForLeaderPartition,
    OffsetForLeaderTopic,
)

_EPOCHS_MAX = 16  # only this many epochs are stored, because brokers limit the metadata's size
_METADATA = re.compile(r"(\S{22})((?: \d+@\d+)*)")
_CONSUMER_REPLICA_ID = -1
_RETRY_S = 0.1
_RETRIED = (
    ErrorCode.NOT_LEADER_OR_FOLLOWER,
    ErrorCode.LEADER_NOT_AVAILABLE,
    ErrorCode.FENCED_LEADER_EPOCH,
    ErrorCode.UNKNOWN_LEADER_EPOCH,
    ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
    ErrorCode.KAFKA_STORAGE_ERROR,
)


class RetryProgress(NamedTuple):
    """How far a dead-letter partition has been retried.

    `offset` is the next offset to read. `epochs` has pairs of (leader epoch, first offset read), oldest first.
    """

    offset: int
    topic_id: str = ""
    epochs: tuple[tuple[int, int], ...] = ()

    @classmethod
    def parse(cls, offset: int, metadata: str) -> RetryProgress:
        """Parse the progress from a committed offset and its metadata.

        An offset that another program committed, such as `moldau group reset`, has no topic id and no epochs.
        """
        if (match := _METADATA.fullmatch(metadata)) is None:
            return cls(offset)
        entries = (entry.split("@") for entry in match[2].split())
        return cls(offset, match[1], tuple((int(epoch), int(start)) for epoch, start in entries))

    @property
    def metadata(self) -> str:
        return " ".join([self.topic_id, *(f"{epoch}@{start}" for epoch, start in self.epochs)])

    @property
    def epoch(self) -> int | None:
        """The leader epoch of the last record that was read, if it is known."""
        return self.epochs[-1][0] if self.epochs else None

    def after(self, offset: int, epoch: int | None) -> RetryProgress:
        """Return the progress after the record at `offset`, which has the leader epoch `epoch`."""
        if epoch is None or epoch < 0 or epoch == self.epoch:
            return self._replace(offset=offset + 1)
        return self._replace(offset=offset + 1, epochs=(*self.epochs, (epoch, offset))[-_EPOCHS_MAX:])

    def shared_with(self, epoch: int, end_offset: int) -> RetryProgress | None:
        """Return the progress moved back to the point of truncation, or None if that point is unknown.

        If the log was not truncated, the progress is unchanged. The arguments are the leader's OffsetForLeaderEpoch
        response for `self.epoch`.
        """
        if not any(known == epoch for known, _ in self.epochs):
            return None
        offset = min(self.offset, end_offset, *(start for known, start in self.epochs if known > epoch))
        return self._replace(offset=offset, epochs=tuple(entry for entry in self.epochs if entry[1] < offset))


def end_of_epoch(connection: Connection, key: PartitionKey, epoch: int) -> tuple[int, int]:
    """Return the leader's highest epoch up to `epoch`, and the offset at which that epoch ends.

    Return (-1, -1) if `epoch` is newer than the leader's. The request is retried while there is no leader. Raise
    Unreachable, LoginFailed or KafkaError on failure.
    """
    deadline_s = time.monotonic() + connection.timeout_s
    while True:
        try:
            with closing(LeaderCache(connection)) as leaders:
                return _ask_leader(leaders, key, epoch)
        except (KafkaError, Unreachable) as error:
            is_retried = isinstance(error, Unreachable) or error.code in _RETRIED
            if not is_retried or time.monotonic() > deadline_s:
                raise
        time.sleep(_RETRY_S)


def _ask_leader(leaders: LeaderCache, key: PartitionKey, epoch: int) -> tuple[int, int]:
    """Send OffsetForLeaderEpoch to a partition's leader, and return (epoch, end offset)."""
    topic, partition = key
    leaders.refresh([topic])
    if (leader := leaders.of(key)) is None:
        raise KafkaError(ErrorCode.LEADER_NOT_AVAILABLE, f"{topic}-{partition} has no leader")
    topics = [OffsetForLeaderTopic(topic, [OffsetForLeaderPartition(partition, leader.epoch, epoch)])]
    request = OffsetForLeaderEpochRequest(_CONSUMER_REPLICA_ID, topics)
    (result,) = leaders.link(leader.address).ask(request, OffsetForLeaderEpochResponse).topics[0].partitions
    raise_for_error(result.error_code, resource=f"{topic}-{partition}")
    return result.leader_epoch, result.end_offset
