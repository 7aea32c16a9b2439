"""Starts, repairs and deletes mirrors. Each operation takes several requests, and waits for its result."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from contextlib import suppress

from moldau.client.admin.admin_client import Admin
from moldau.client.admin.configs import MANAGED_CONFIGS, TOPIC_RESOURCE, alter_configs
from moldau.client.admin.propagation import retry_while
from moldau.client.config import Connection
from moldau.client.errors import NotFound
from moldau.client.grouping import grouped
from moldau.client.mirrors.cluster_control import ClusterMirrorControl, MirrorTimeout
from moldau.client.mirrors.mirror_admin import create_mirror, delete_mirror, mirror_settings
from moldau.client.mirrors.promotion import wait_for_status
from moldau.client.mirrors.status import MirrorStatus
from moldau.core.base.errors import MoldauError, some_of
from moldau.core.protocol.mirrors import (
    COPYING,
    MIRRORING,
    SEALED,
    STOPPED,
    STOPPING,
    WAITING,
    MirrorConfig,
    PartitionReport,
    is_copied,
    is_selected,
    mirror_config,
)
from moldau.security.tenants.tenant import NAME_SEPARATOR


def start_mirror(connection: Connection, name: str, settings: Mapping[str, str]) -> MirrorStatus:
    """Create a mirror, and return its status after the first contact with its source.

    If there is no contact, delete the mirror again and raise MirrorTimeout.
    """
    # The brokers try the source's addresses in turn, so allow one second of failures for each address.
    patience_s = len(mirror_config(settings).servers)
    with ClusterMirrorControl(connection, name, connection.timeout_s, patience_s=patience_s) as control:

        def no_contact(status: MirrorStatus) -> list[str]:
            if mirror_config(mirror_settings(control.brokers, name)).cluster_id:
                return []
            return list(status.troubles) or ["the source does not respond"]

        create_mirror(control.brokers, name, settings)
        try:
            retry_while(NotFound, lambda: wait_for_status(control, no_contact), connection.timeout_s)
        except MirrorTimeout as error:
            delete_mirror(control.brokers, name)
            raise MirrorTimeout(f"mirror {name} was not created", error.reasons) from None
        with suppress(MirrorTimeout):  # a source with many topics may need longer, which is no error
            fresh_status(control)
        return control.status()


def fresh_status(control: ClusterMirrorControl) -> MirrorStatus:
    """Make the brokers ask the source again, and return the status once each has a response or an error."""
    check = control.unique_text()
    control.alter({"check": check})

    def outdated(status: MirrorStatus) -> list[str]:
        if status.state != MIRRORING:
            raise MoldauError(f"mirror {control.name} is {status.state}, and copies nothing any more")
        if any(job.check != check for job in status.jobs):
            return list(status.troubles) or ["the source's topics are being read"]
        return [
            f"{partition.topic}-{partition.partition}: the source has not reported its offsets"
            for partition in status.partitions
            if _awaits_source(partition, check)
        ]

    return wait_for_status(control, outdated)


def _awaits_source(partition: PartitionReport, check: str) -> bool:
    """Return whether a partition has had neither a response nor an error since the `check` setting got this value."""
    if partition.state == WAITING:
        return not partition.problem
    return partition.state != SEALED and partition.check != check


def selects(config: MirrorConfig, topic: str) -> bool:
    """Return whether a mirror's patterns select the topic that has this name in the local cluster."""
    prefix = config.tenant and config.tenant + NAME_SEPARATOR
    return topic.startswith(prefix) and is_selected(config, topic.removeprefix(prefix))


def conflict_reasons(status: MirrorStatus) -> dict[str, str]:
    """Return why each conflicting topic must be copied again."""
    stopped = (part for part in status.partitions if part.state == STOPPED)
    by_topic = grouped((part.topic, f"partition {part.partition}: {part.problem}") for part in stopped)
    reasons = {topic: some_of(texts, 2) for topic, texts in by_topic.items()}
    return reasons | {
        problem.conflict: problem.text.removeprefix(f"topic {problem.conflict}: ")
        for problem in status.problems
        if problem.conflict
    }


def delete_conflicts(control: ClusterMirrorControl, topics: Collection[str]) -> dict[str, dict[str, str]]:
    """Delete local topics that conflict with the source cluster, so that the mirror copies them again.

    Unless the source confirms that it still has all these topics, delete nothing and raise MoldauError. Return each
    deleted topic's local configs, which the mirror will not restore.
    """
    config = mirror_config(mirror_settings(control.brokers, control.name))
    cluster = Admin(control.connection)
    if excluded := [topic for topic in topics if not selects(config, topic)]:
        raise MoldauError(f"nothing was deleted: the mirror's patterns no longer select {some_of(excluded)}")
    # `fresh_status` makes the brokers ask the source again. If a topic still has a conflict afterwards, the source must
    # still have that topic.
    if unconfirmed := sorted(set(topics).difference(fresh_status(control).conflicts)):
        raise MoldauError(f"nothing was deleted: the source is unreachable, or no longer has {some_of(unconfirmed)}")
    local_configs = {}
    for topic in topics:
        local_configs[topic] = {
            entry.name: entry.value or ""
            for entry in cluster.topic_configs(topic)
            if entry.own and not is_copied(config, entry.name) and not entry.name.startswith(MANAGED_CONFIGS)
        }
        cluster.delete_topic(topic)
    return local_configs


def wait_for_copies(control: ClusterMirrorControl, local_configs: Mapping[str, Mapping[str, str]]) -> None:
    """Wait until a mirror has recreated deleted topics, and has copied them up to the source's current end offsets.

    `local_configs` maps each of these topics to the configs to set on its new copy.
    """
    fresh_status(control)  # afterwards, no broker reports on the deleted topics
    goals: dict[tuple[str, int], int] = {}

    def missing(status: MirrorStatus) -> list[str]:
        if conflicts := [topic for topic in status.conflicts if topic in local_configs]:
            raise MoldauError(f"the conflict is back in {some_of(conflicts)}; stop the clients that create topics here")
        return [f"topic {topic} is being created" for topic in sorted(local_configs.keys() - status.topics)]

    def behind(status: MirrorStatus) -> list[str]:
        return missing(status) or [
            f"{part.topic}-{part.partition}: {part.problem or 'its records are being copied'}"
            for part in status.partitions
            if part.topic in local_configs
            and (
                part.state != COPYING
                or part.copied_offset < goals.setdefault((part.topic, part.partition), part.source_offset)
            )
        ]

    wait_for_status(control, missing)
    for topic, configs in local_configs.items():
        if configs:
            alter_configs(control.brokers.any, TOPIC_RESOURCE, topic, configs, ())
    wait_for_status(control, behind)


def delete_with_topics(control: ClusterMirrorControl) -> None:
    """Delete a mirror and its read-only topics. The mirror is stopped first, so that it cannot copy them again."""
    control.alter({"state": STOPPING})
    status = wait_for_status(control, lambda now: ["a broker is still copying"] if now.state == MIRRORING else [])
    cluster = Admin(control.connection)
    for topic in status.topics:
        cluster.delete_topic(topic)
    delete_mirror(control.brokers, control.name)
