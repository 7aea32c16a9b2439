"""Caches encoded responses, so that a thousand clients that reconnect at once do not stall the event loop.

Entries stay valid while the committed topics, brokers, tenants and ACLs are unchanged. The cache checks this by
comparing those objects with `is`. Other metadata changes, such as a new group config, do not invalidate it.
"""

from __future__ import annotations

from collections.abc import Hashable

from moldau.core.base.options import KIB, MIB
from moldau.core.metadata.image.metadata_image import MetadataImage

# These limits keep clients from filling the memory with responses that are never reused.
ENTRIES_MAX = 5000
ENTRY_BYTES_MAX = 128 * KIB
BYTES_MAX = 32 * MIB


class ResponseCache:
    """Encoded responses by request key, all for the same topics, brokers and ACLs."""

    __slots__ = ("_answers", "_authorizer", "_brokers", "_bytes", "_tenants", "_topics")

    def __init__(self) -> None:
        self._answers: dict[Hashable, bytes] = {}
        self._bytes = 0
        self._topics: object = None
        self._brokers: object = None
        self._tenants: object = None
        self._authorizer: object = None

    def __len__(self) -> int:
        return len(self._answers)

    def get(self, image: MetadataImage, authorizer: object, question: Hashable) -> bytes | None:
        """Return the cached response, or None if there is none.

        The cache is cleared if the topics, brokers, tenants or `authorizer` have changed since the last call.
        """
        if (
            image.topics_by_id is not self._topics
            or image.brokers is not self._brokers
            or image.tenants is not self._tenants
            or authorizer is not self._authorizer
        ):
            self.clear()
            self._topics = image.topics_by_id
            self._brokers = image.brokers
            self._authorizer = authorizer
            self._tenants = image.tenants
            return None
        return self._answers.get(question)

    def put(self, question: Hashable, answer: bytes, *, popular: bool) -> None:
        """Cache a response. It must be built from the metadata that was passed to the last `get`.

        A `popular` response is cached even if it exceeds the size limit for one entry.
        """
        if len(answer) > ENTRY_BYTES_MAX and not popular:
            return
        if len(self._answers) >= ENTRIES_MAX or self._bytes + len(answer) > BYTES_MAX:
            self.clear()
        self._answers[question] = answer
        self._bytes += len(answer)

    def share(self, question: Hashable, answer: bytes) -> None:
        """Add another key for a response that was just cached."""
        if len(self._answers) >= ENTRIES_MAX:
            self.clear()
        self._answers[question] = answer

    def clear(self) -> None:
        self._answers.clear()
        self._bytes = 0
