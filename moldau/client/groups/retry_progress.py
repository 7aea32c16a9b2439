"""How far `moldau group retry` has read a dead-letter partition, and whether the log still has what it read (KIP-320).

An offset alone does not tell: a log that is truncated or recreated gives the same offsets to other records. So the
committed offset's metadata has the topic's id, and each leader epoch with the first offset that was read in it:

    TOPIC_ID EPOCH@OFFSET EPOCH@OFFSET ...

The last epoch alone is not enough. If the leader never had it, the logs diverge no later than where it began.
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

_EPOCHS_MAX = 16  # the size of an offset's metadata is limited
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
    """`offset` is the next one to read. `epochs` has (leader epoch, first offset read), oldest first."""

    offset: int
    topic_id: str = ""
    epochs: tuple[tuple[int, int], ...] = ()

    @classmethod
    def parse(cls, offset: int, metadata: str) -> RetryProgress:
        """An offset that another program has committed, such as `moldau group reset`, has no id and no epochs."""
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
        """The progress once the record at `offset` is done."""
        if epoch is None or epoch < 0 or epoch == self.epoch:
            return self._replace(offset=offset + 1)
        return self._replace(offset=offset + 1, epochs=(*self.epochs, (epoch, offset))[-_EPOCHS_MAX:])

    def shared_with(self, epoch: int, end_offset: int) -> RetryProgress | None:
        """The part that the leader's log has too, given its response for `self.epoch`; None if that is unknown."""
        if not any(known == epoch for known, _ in self.epochs):
            return None
        offset = min(self.offset, end_offset, *(start for known, start in self.epochs if known > epoch))
        return self._replace(offset=offset, epochs=tuple(entry for entry in self.epochs if entry[1] < offset))


def end_of_epoch(connection: Connection, key: PartitionKey, epoch: int) -> tuple[int, int]:
    """The leader's largest epoch that is not above `epoch`, and its end offset; (-1, -1) if `epoch` is too new for it.

    Waits for a leader. Raises Unreachable, LoginFailed, KafkaError.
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
    topic, partition = key
    leaders.refresh([topic])
    if (leader := leaders.of(key)) is None:
        raise KafkaError(ErrorCode.LEADER_NOT_AVAILABLE, f"{topic}-{partition} has no leader")
    topics = [OffsetForLeaderTopic(topic, [OffsetForLeaderPartition(partition, leader.epoch, epoch)])]
    request = OffsetForLeaderEpochRequest(_CONSUMER_REPLICA_ID, topics)
    (result,) = leaders.link(leader.address).ask(request, OffsetForLeaderEpochResponse).topics[0].partitions
    raise_for_error(result.error_code, resource=f"{topic}-{partition}")
    return result.leader_epoch, result.end_offset
