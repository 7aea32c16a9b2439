"""Detects records that exceed a topic's `max.message.bytes`. Each would otherwise abort a transaction.

The limit applies after compression. This module underestimates the compressed size, and leaves borderline records to
the broker.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping

from moldau.core.protocol.compression import compress, compress_at

_THOROUGH_LEVEL = 12  # lz4's highest compression level, which gives smaller output than the producer's level
_MARGIN = 1.02


class OversizedRecords:
    """Predicts which records exceed their topic's size limit.

    `limit_of` reads a topic's limit, or returns None. `settings` are the user's client settings.
    """

    def __init__(
        self, topics: Iterable[str], limit_of: Callable[[str], int | None], settings: Mapping[str, object]
    ) -> None:
        codecs = (settings.get(name, "lz4") for name in ("compression.type", "compression.codec"))
        uses_lz4 = all(codec in ("lz4", "none") for codec in codecs)
        self._limit_of = limit_of
        self.limits = {topic: limit for topic in topics if uses_lz4 and (limit := limit_of(topic))}
        self._confirmed: set[str] = set()  # the topics whose limits were read again in this transaction

    def exceeds(self, topic: str, key: bytes | None, value: bytes | None) -> bool:
        """Return whether the broker would certainly reject a record as too large. The topic must be in `limits`.

        If the topic's limit has changed, remove the topic from `limits` and return False.
        """
        allowed = self.limits[topic] * _MARGIN
        if len(key or b"") + len(value or b"") <= allowed:
            return False
        data = b"".join((key or b"", value or b""))
        if len(compress("lz4", data)) <= allowed:
            return False
        if topic not in self._confirmed:  # read the limit again, because an administrator may have raised it
            if self._limit_of(topic) != self.limits[topic]:
                del self.limits[topic]
                return False
            self._confirmed.add(topic)
        return len(compress_at("lz4", _THOROUGH_LEVEL, data)) > allowed

    def committed(self) -> None:
        self._confirmed.clear()
