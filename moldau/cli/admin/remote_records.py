"""Tells the user what happens to the remote records of a deleted topic."""

from __future__ import annotations

import shlex
from contextlib import suppress
from datetime import UTC, datetime, timedelta

from confluent_kafka import KafkaException

from moldau.cli.common.command_line import connection_words, given_options
from moldau.cli.common.output import message
from moldau.client.admin.admin_client import Admin
from moldau.core.base.errors import MoldauError

_DELAY = "moldau.remote.delete.delay.ms"
_UNREADABLE = (MoldauError, KafkaException)  # a user who may delete a topic need not be allowed to read any configs


def delete_with_note(cluster: Admin, name: str) -> None:
    """Delete a topic. If it may be tiered, say how long its remote records stay, and how to erase them now."""
    delay_ms = _delay_ms(cluster, name)
    cluster.delete_topic(name)
    if delay_ms == 0:
        return
    if delay_ms is None:
        period = f"for {_DELAY} (one day by default; its value could not be read)"
    else:
        period = f"until {datetime.now(UTC) + timedelta(milliseconds=delay_ms):%Y-%m-%d %H:%M} UTC ({_DELAY})"
    options = ["--purge", *given_options().get("yes", ()), *connection_words()]
    arguments = [*options, "--", name] if name.startswith("-") else [name, *options]
    message(
        f"note: any records of {name} in remote storage stay {period}, so that `moldau remote restore` can recover "
        f"them. To erase them now, run `moldau topic delete {shlex.join(arguments)}`. That command also deletes a new "
        "topic with this name"
    )


def _delay_ms(cluster: Admin, name: str) -> int | None:
    """Return how long a topic's remote records would stay after its deletion, or None if that cannot be read."""
    with suppress(*_UNREADABLE):
        configs = {config.name: config.value or "" for config in cluster.topic_configs(name)}
        if configs.get("remote.storage.enable", "").lower() != "true":
            return 0
    with suppress(*_UNREADABLE):
        (topic,) = cluster.topics([name])
        if (leader := max(partition.leader for partition in topic.partitions)) < 0:
            return None
        configs = {config.name: config.value or "" for config in cluster.broker_configs(leader)}
        if configs.get(_DELAY):
            return int(configs[_DELAY])
        if "log.dirs" in configs:  # the list is complete, unlike a tenant's, so this broker has no such delay
            return 0
    return None
