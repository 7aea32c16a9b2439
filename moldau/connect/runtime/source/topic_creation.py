"""Creates a source's missing topics according to the `topic.creation.*` settings (KIP-158).

A topic uses the first group that matches its name, or else the group `default`. A group inherits the partition count
and replication factor from `default`, but no topic settings. Without any `topic.creation.*` setting, topic creation is
left to the broker. The exception is the topic of a captured table, with `moldau.topics.keep.rows`.
"""

from __future__ import annotations

import logging
import re
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from functools import cached_property, partial
from typing import NamedTuple

from confluent_kafka import KafkaException

from moldau.client.admin.admin_client import Admin
from moldau.client.admin.table_topics import create_table_topic, may_expire
from moldau.client.config import Connection
from moldau.client.errors import suppress_codes
from moldau.connect.settings import BadSettings, under
from moldau.core.base.errors import ErrorCode, MoldauError
from moldau.core.base.java_regex import compile_java
from moldau.core.base.log_limiter import LogLimiter

logger = logging.getLogger("moldau.connect")

_PREFIX = "topic.creation."
_DEFAULT = "default"
_NUMBERS = ("partitions", "replication.factor")


class _Group(NamedTuple):
    include: list[re.Pattern[str]]
    exclude: list[re.Pattern[str]]
    partitions: int
    replicas: int
    configs: dict[str, str]

    def matches(self, topic: str) -> bool:
        is_excluded = any(pattern.fullmatch(topic) for pattern in self.exclude)
        return not is_excluded and any(pattern.fullmatch(topic) for pattern in self.include)


_BROKER_DEFAULTS = _Group(include=[], exclude=[], partitions=-1, replicas=-1, configs={})


class TopicCreation:
    """Creates each topic before the first record for it. Existing topics are not changed."""

    def __init__(self, settings: Mapping[str, str], connection: Connection) -> None:
        self._groups = parse_groups(settings)
        self._connection = connection
        self._known: set[str] = set()
        self._warnings = LogLimiter(logger)

    @cached_property
    def _cluster(self) -> Admin:
        return Admin(self._connection)

    def ensure(self, topics: Iterable[str]) -> None:
        """Create the missing topics, if `topic.creation.*` is set. Raise KafkaException on failure."""
        if not self._groups:
            return
        for topic in set(topics) - self._known:
            if not self._cluster.has_topic(topic):
                self._create(topic)
            self._known.add(topic)

    def ensure_tables(self, topics: Iterable[str]) -> None:
        """Create the missing topics of captured tables so that they keep all rows. Warn if an existing one does not.

        Raise KafkaException on failure.
        """
        for topic in set(topics) - self._known:
            try:
                if self._cluster.has_topic(topic):
                    self._warn_of_retention(topic)
                else:
                    self._create(topic, keeps_rows=True)
            except KafkaException as error:
                # The producer may have another login, with which the broker creates the topic.
                if self._groups or error.args[0].code() != ErrorCode.TOPIC_AUTHORIZATION_FAILED:
                    raise
                self._warnings.warn("topic %s may lose rows, because its retention cannot be set: %s", topic, error)
            self._known.add(topic)

    def _warn_of_retention(self, topic: str) -> None:
        with suppress(KafkaException, MoldauError):  # a source may lack permission to describe configs
            if may_expire(self._cluster, topic):
                self._warnings.warn(
                    "topic %s has a limited retention, so a later view or replica will need a new snapshot. To keep "
                    "all rows, set its retention.ms and retention.bytes to -1",
                    topic,
                )

    def create_empty(self, topics: Sequence[str], *, keeps_rows: bool = False) -> None:
        """Create topics that have no record yet, even without `topic.creation.*`. Raise KafkaException on failure."""
        for topic in topics:
            self._create(topic, keeps_rows=keeps_rows)
        self._cluster.new_topics(topics)

    def _create(self, topic: str, *, keeps_rows: bool = False) -> None:
        group = next((group for group in self._groups if group.matches(topic)), _BROKER_DEFAULTS)
        with suppress_codes(KafkaException, ErrorCode.TOPIC_ALREADY_EXISTS):
            create = partial(create_table_topic, self._cluster) if keeps_rows else self._cluster.create_topic
            create(topic, group.partitions, group.replicas, group.configs)


def parse_groups(settings: Mapping[str, str]) -> list[_Group]:
    """Parse the settings `topic.creation.*`, given without that prefix, into groups. The default group is last.

    Return an empty list if there are no settings. Raise BadSettings if any is invalid.
    """
    # Ignore `topic.creation.enable`, as Kafka Connect does. It is a worker setting that connector files often repeat.
    given = {name: value for name, value in settings.items() if name != "enable"}
    if not given:
        return []
    names = [name for name in _items(given.pop("groups", "")) if name != _DEFAULT]
    problems = {
        name: f"unknown topic creation group; use {_DEFAULT}, or add the group to {_PREFIX}groups"
        for name in given
        if not name.startswith(tuple(f"{group}." for group in (*names, _DEFAULT)))
    }
    default = _group(_DEFAULT, given, (-1, -1), problems)._replace(include=[re.compile(".*")], exclude=[])
    groups = [_group(name, given, (default.partitions, default.replicas), problems) for name in names]
    if problems:
        raise BadSettings({_PREFIX + name: why for name, why in problems.items()})
    return [*groups, default]


def _group(name: str, given: Mapping[str, str], defaults: tuple[int, int], problems: dict[str, str]) -> _Group:
    """Parse the settings of one topic creation group, and add any errors to `problems`."""
    configs = under(given, f"{name}.")
    numbers = []
    for key, default in zip(_NUMBERS, defaults, strict=True):
        text = configs.pop(key, str(default)).strip()
        if not re.fullmatch(r"-1|[1-9][0-9]{0,8}", text):
            problems[f"{name}.{key}"] = f"Invalid value {text!r}: must be at least 1, or -1 for the broker's default"
            text = "-1"
        numbers.append(int(text))
    patterns: dict[str, list[re.Pattern[str]]] = {"include": [], "exclude": []}
    for key, compiled in patterns.items():
        try:
            compiled += map(compile_java, _items(configs.pop(key, "")))
        except ValueError as error:
            problems[f"{name}.{key}"] = str(error)
    return _Group(patterns["include"], patterns["exclude"], numbers[0], numbers[1], configs)


def _items(text: str) -> list[str]:
    return [item.strip() for item in text.split(",") if item.strip()]
