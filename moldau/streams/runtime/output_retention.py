"""Warns if a result is older than its topic's `retention.ms`, because the broker may soon delete it.

Only the first record that each commit writes to a topic is checked. If the topic's configs cannot be read, a retention
of seven days is assumed.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Mapping
from datetime import timedelta

from confluent_kafka import KafkaException

from moldau.client.model import ConfigDescription
from moldau.core.base.defaults import new_default_advice
from moldau.core.base.errors import MoldauError
from moldau.core.base.options import MS_PER_DAY
from moldau.streams.runtime.config import DEAD_LETTER_TIME

logger = logging.getLogger("moldau.streams")

# Results younger than this are not checked against the retention time. That saves a request for the topic's configs.
_RECENT_MS = 60_000
_DEFAULT_RETENTION_MS = 7 * MS_PER_DAY
_UNLIMITED = -1


class RetentionWatch:
    """Warns once per topic about results that are older than its retention. It reads the configs only once."""

    def __init__(
        self,
        configs: Callable[[str], list[ConfigDescription]],
        internal_topics: Iterable[str],
        dead_letters: Iterable[str] = (),
    ) -> None:
        self._configs = configs
        self._dead_letters = set(dead_letters)
        self._retention_ms: dict[str, int | None] = dict.fromkeys(internal_topics, _UNLIMITED)  # None: unknown

    def check(self, timestamps: Mapping[str, int | None], now_ms: int) -> None:
        """Warn if a timestamp is older than its topic's retention. `timestamps` has one sample for each topic."""
        for topic, timestamp in timestamps.items():
            if timestamp is None or timestamp <= 0 or (age_ms := now_ms - timestamp) < _RECENT_MS:
                continue
            if topic not in self._retention_ms:
                self._retention_ms[topic] = self._look_up(topic)
            retention_ms = self._retention_ms[topic]
            if 0 <= (_DEFAULT_RETENTION_MS if retention_ms is None else retention_ms) < age_ms:
                self._retention_ms[topic] = _UNLIMITED
                advice = f". {new_default_advice(DEAD_LETTER_TIME)}" if topic in self._dead_letters else ""
                logger.warning("%s%s", _warning(topic, age_ms, retention_ms), advice)

    def _look_up(self, topic: str) -> int | None:
        """Return the retention that applies to a topic's record timestamps: -1 if none, or None if unknown."""
        try:
            configs = {config.name: config.value or "" for config in self._configs(topic)}
        except (KafkaException, MoldauError) as error:  # the ACL for reading these configs is optional
            logger.debug("cannot read the configs of %s: %s", topic, error)
            return None
        keeps_timestamps = configs.get("message.timestamp.type") != "LogAppendTime"
        if keeps_timestamps and "delete" in configs.get("cleanup.policy", "delete"):
            return int(configs.get("retention.ms") or _DEFAULT_RETENTION_MS)
        return _UNLIMITED


def _warning(topic: str, age_ms: int, retention_ms: int | None) -> str:
    limit = f"its retention.ms={retention_ms}"
    if retention_ms is None:
        limit = "the default retention.ms of 7 days (the topic's own setting cannot be read)"
    return (
        f"records written to {topic} have timestamps from {timedelta(seconds=age_ms // 1000)} ago, which exceeds "
        f"{limit}, so the broker may delete them within minutes. To keep them, run "
        f"`moldau topic alter {topic} --set retention.ms=-1`"
    )
