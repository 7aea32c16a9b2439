"""Reads a cluster's mirrors for `moldau apply`, and validates and applies the planned changes to them."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress

from moldau.client.config import Connection
from moldau.client.declarative.items import MIRROR, ItemKey, ItemValue, MirrorItem
from moldau.client.declarative.planner import CREATE, PlannedChange
from moldau.client.errors import DENIED_RESOURCES, UnsupportedApi, suppress_codes
from moldau.client.mirrors.lifecycle import start_mirror
from moldau.client.mirrors.mirror_admin import (
    alter_mirror,
    delete_mirror,
    mirror_names,
    mirror_settings,
    public_settings,
    with_login,
)
from moldau.client.net.broker_pool import BrokerPool
from moldau.core.base.errors import KafkaError


def mirror_items(connection: Connection, topics: Mapping[str, list[str]]) -> dict[ItemKey, ItemValue]:
    """Return the cluster's mirrors. `topics` has the known read-only topics, by the name of their mirror.

    If the user may not describe mirrors, the result has only the mirrors in `topics`, without their settings.
    """
    stored: dict[str, dict[str, str]] = {name: {} for name in topics}
    with suppress_codes(KafkaError, *DENIED_RESOURCES), BrokerPool(connection) as brokers, suppress(UnsupportedApi):
        stored |= {name: mirror_settings(brokers, name) for name in mirror_names(brokers)}
    return {
        ItemKey(MIRROR, name): MirrorItem(
            public_settings(settings), state=settings.get("state", ""), topics=topics.get(name, ())
        )
        for name, settings in stored.items()
    }


def check_mirrors(connection: Connection, changes: Sequence[PlannedChange]) -> None:
    """Raise an error if a mirror's login file is invalid, or if the cluster does not support the planned mirrors."""
    for change in changes:
        if isinstance(change.value, MirrorItem):
            with_login(change.value.settings, change.value.login_file)
            with BrokerPool(connection) as brokers:
                mirror_names(brokers)


def change_mirrors(connection: Connection, changes: Sequence[PlannedChange]) -> None:
    """Create, change or delete the mirrors in `changes`."""
    with BrokerPool(connection) as brokers:
        for sign, (_, name, _), mirror, _ in changes:
            if not isinstance(mirror, MirrorItem):
                delete_mirror(brokers, name)
            elif sign == CREATE:
                start_mirror(connection, name, with_login(mirror.settings, mirror.login_file))
            else:
                settings = with_login(mirror.settings, mirror.login_file)
                stored = mirror_settings(brokers, name)
                alter_mirror(brokers, name, settings, public_settings(stored).keys() - settings.keys())
