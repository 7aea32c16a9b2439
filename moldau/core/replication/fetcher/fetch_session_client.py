"""Keeps the follower's side of a fetch session (KIP-227), like Kafka's FetchSessionHandler.

The leader remembers the previous request, so the next one lists only changed and removed partitions.
"""

from __future__ import annotations

from collections.abc import Callable, Collection

from moldau.core.protocol.messages.fetch import (
    FetchPartition,
    FetchRequest,
    FetchResponse,
    FetchTopic,
    ForgottenTopic,
)
from moldau.core.replication.fetch_sessions import FULL_EPOCH, NO_SESSION, next_epoch

Key = tuple[bytes, int]  # topic id, partition


class FetchSessionClient:
    __slots__ = ("_changed", "_epoch", "_forgotten", "_id", "_known")

    def __init__(self) -> None:
        self._id = NO_SESSION
        self._epoch = FULL_EPOCH
        self._known: dict[Key, None] = {}  # the partitions in the leader's session after the last request
        self._changed: dict[Key, None] = {}
        self._forgotten: dict[Key, None] = {}  # partitions to remove from the session, unless also in `_changed`

    def __bool__(self) -> bool:
        """Return whether any partition is being fetched."""
        return bool(self._known or self._changed)

    @property
    def has_new(self) -> bool:
        """Whether the next request is incremental and adds partitions to the session."""
        return self._epoch != FULL_EPOCH and not self._changed.keys() <= self._known.keys()

    def want(self, key: Key) -> None:
        """Include a partition, with its current offset, in the next request."""
        self._changed[key] = None

    def forget(self, key: Key) -> None:
        """Stop fetching a partition, and remove it from the leader's session with the next request."""
        self._changed.pop(key, None)
        if self._known.pop(key, False) is None:
            self._forgotten[key] = None

    def fill_request(self, request: FetchRequest, ask: Callable[[Key], FetchPartition]) -> None:
        """Write the session's id, epoch and changes into a request."""
        changed = self._changed
        self._changed = {}
        self._known |= changed
        request.session_id = self._id
        request.session_epoch = self._epoch
        if self._epoch != FULL_EPOCH:
            self._epoch = next_epoch(self._epoch)
        request.topics = _by_topic(changed, ask)
        if not self._forgotten:
            return
        gone: dict[bytes, ForgottenTopic] = {}
        for topic_id, index in (key for key in self._forgotten if key not in changed):
            gone.setdefault(topic_id, ForgottenTopic(topic_id=topic_id)).partitions.append(index)
        request.forgotten_topics_data = list(gone.values())
        self._forgotten.clear()

    def answered(self, response: FetchResponse) -> None:
        """Note whether the leader continued the session, created one, or had no room for one."""
        if response.session_id == NO_SESSION:
            self.reset()
        elif self._epoch == FULL_EPOCH:
            self._epoch = next_epoch(FULL_EPOCH)
        self._id = response.session_id

    def reset(self) -> None:
        """Make the next request a full fetch, which replaces the leader's session."""
        self._changed = {**self._known, **self._changed}
        self._known.clear()
        self._forgotten.clear()
        self._epoch = FULL_EPOCH


def _by_topic(keys: Collection[Key], ask: Callable[[Key], FetchPartition]) -> list[FetchTopic]:
    """Build the topic list of a Fetch request. `ask` builds the entry for each partition."""
    if len(keys) == 1:
        (key,) = keys
        return [FetchTopic(topic_id=key[0], partitions=[ask(key)])]
    topics: dict[bytes, FetchTopic] = {}
    for key in keys:
        topics.setdefault(key[0], FetchTopic(topic_id=key[0])).partitions.append(ask(key))
    return list(topics.values())
