"""`moldau remote restore`: creates a topic whose partition leaders then pick up its records from the bucket."""

from __future__ import annotations

import time
from collections.abc import Iterable, Mapping
from contextlib import suppress
from itertools import groupby
from typing import NamedTuple

from moldau.cli.common.errors import CliError, Exit
from moldau.cli.common.output import OutputRow, confirm, emit_rows, message, printable
from moldau.client.admin.admin_client import Admin
from moldau.client.admin.metadata import cluster_state
from moldau.client.admin.offsets import partition_offsets
from moldau.client.admin.propagation import read_until
from moldau.client.admin.tenancy import own_tenant, visible_tenants
from moldau.client.config import Connection
from moldau.client.consumer.bulk_reader import BulkReader, OffsetOutOfRange
from moldau.client.diagnostics.remote_health import remote_problems
from moldau.client.errors import NotFound, Unreachable, raise_for_error
from moldau.client.model import EARLIEST, LATEST, PartitionKey
from moldau.client.net.broker_pool import BrokerPool
from moldau.core.base.errors import KafkaError, some_of
from moldau.core.offline.remote.catalog import Catalog, StoredTopic
from moldau.core.offline.remote.restore_plan import FOLDER_CONFIG, ID_CONFIG, expiring_offsets, restore_configs
from moldau.core.protocol.messages.create_topics import (
    CreatableTopic,
    CreatableTopicConfig,
    CreateTopicsRequest,
    CreateTopicsResponse,
)

_COLUMNS = ("topic", "partition", "start", "end")


class RestoreOptions(NamedTuple):
    """The command's options. If `replicas` is -1, the broker's default applies."""

    replicas: int
    overrides: Mapping[str, str]
    wait_s: float
    yes: bool
    output: str


class _OriginalExists(CliError):
    """The cluster still has the topic that has uploaded these objects."""


def restore_topic(connection: Connection, catalog: Catalog, topic: StoredTopic, options: RestoreOptions) -> Exit:
    """Restore one topic, and print its offsets."""
    takeover = _takeover(connection, catalog)
    return _print_result(_restore(connection, catalog, topic, options, takeover), options.output, takeover)


def restore_all(
    connection: Connection,
    catalog: Catalog,
    topics: Iterable[StoredTopic],
    options: RestoreOptions,
    *,
    include_deleted: bool,
) -> Exit:
    """Restore `topics`, which are ordered by name, and print their offsets. Report each skipped or failed topic."""
    takeover = _takeover(connection, catalog)
    code = Exit.OK
    rows: list[OutputRow] = []
    for name, group in groupby(topics, lambda topic: topic.name):
        try:
            if topic := _choose(catalog, list(group), include_deleted=include_deleted):
                message(printable(f"restoring topic {name}"))
                rows += _restore(connection, catalog, topic, options, takeover)
        except _OriginalExists as error:
            message(f"skipped: {error}")
        except (CliError, KafkaError) as error:
            code = Exit.ERROR
            message(printable(f"error: topic {name}: {error}"))
            if isinstance(error, CliError) and error.hint:
                message(f"hint: {error.hint}")
    return _print_result(rows, options.output, takeover) or code


def _choose(catalog: Catalog, topics: list[StoredTopic], *, include_deleted: bool) -> StoredTopic | None:
    """Choose the topic to restore among `topics`, which all have the same name. Return None if none qualifies.

    A deleted topic qualifies only with `include_deleted`, and only if all of `topics` are deleted. Raise CliError if
    several qualify.
    """
    chosen = [topic for topic in topics if not catalog.purge_time(topic)] or (topics if include_deleted else [])
    if len(chosen) > 1:
        raise CliError("the bucket has several topics with this name", hint="restore one by its name and --id")
    for topic in topics:
        if topic not in chosen:
            command = f"moldau remote restore {topic.name} --id={topic.id}"
            message(printable(f"skipped: a deleted topic {topic.name}, which `{command}` restores"))
    return chosen[0] if chosen else None


def _takeover(connection: Connection, catalog: Catalog) -> str:
    """Return the command for taking over the bucket. Return "" if no other cluster owns the bucket."""
    owner = catalog.owner()
    return "" if owner is None or owner.cluster_id == Admin(connection).description().id else owner.takeover


def _print_result(rows: list[OutputRow], output: str, takeover: str) -> Exit:
    """Print the restored offsets and the next steps. Return CHECK_FAILED if a start offset is unknown."""
    emit_rows(output, _COLUMNS, rows)
    if rows:
        _print_limits(takeover)
    return Exit.CHECK_FAILED if any(row["start"] is None for row in rows) else Exit.OK


def _restore(
    connection: Connection, catalog: Catalog, topic: StoredTopic, options: RestoreOptions, takeover: str
) -> list[OutputRow]:
    """Create a topic from its manifests, wait until its remote records can be read, and return its offset ranges."""
    if topic.problems:
        raise CliError(
            printable(f"topic {topic.name} cannot be restored: {some_of(list(topic.problems.values()))}"),
            hint="restore the manifests from the bucket's earlier versions or from a copy. Nothing was changed",
        )
    _check_tenants(connection, topic)
    replicas, overrides, wait_s, yes, _ = options
    cluster = Admin(connection)
    if takeover and (purge_at := catalog.purge_time(topic)):
        message(f"warning: the bucket's owner has deleted this topic. Without a takeover, it is purged at {purge_at}")
    if _is_restored(cluster, topic):
        message(f"topic {topic.name} was already created from the bucket: its replicas and configs stay as they are")
    else:
        configs, disputed = restore_configs(topic)
        configs |= overrides
        for name in (name for name in disputed if name not in overrides):
            message(printable(f"warning: the manifests differ in {name}; using {configs.get(name, 'the default')}"))
        if expiry := _expiry(topic, _effective_configs(connection, topic, replicas, configs)):
            if takeover:
                keep = f"moldau topic alter {topic.name} --set retention.ms=-1 --set retention.bytes=-1"
                message(f"warning: {expiry} once this cluster owns the prefix. To keep them, first run `{keep}`")
            else:
                message(f"warning: {expiry} at once. To keep them, add --set retention.ms=-1 --set retention.bytes=-1")
                confirm("Restore the topic anyway?", yes=yes)
        if configs.get("moldau.append.condition") == "key-version":
            _confirm_event_store(topic, yes=yes)
        cluster.create_topic(topic.name, topic.partitions, replicas, configs)
    offsets = read_until(lambda: _offsets(connection, topic, LATEST), lambda ends: not _behind(topic, ends), wait_s)
    if behind := _behind(topic, offsets):
        _print_problems(connection, topic)
        raise CliError(
            f"topic {topic.name} was created, but these partitions lack their remote records: {some_of(behind)}",
            hint=f"check that the brokers use {catalog.config.url} and its keys, then repeat this command. Do not "
            "delete the topic: if this cluster owns the bucket prefix, its remote records would be deleted too",
            code=Exit.TIMEOUT,
        )
    _check_readable(connection, topic)
    return _offset_rows(connection, topic, offsets)


def _confirm_event_store(topic: StoredTopic, *, yes: bool) -> None:
    """Warn about what a restored event store may lack. Ask for confirmation if it has several partitions."""
    message(
        "warning: the latest deletions of streams may not be in the bucket. Repeat those deletions, and each "
        "`forget` command"
    )
    if topic.partitions > 1:
        message(
            "warning: each partition ends at its last upload, so the latest `atomically` calls may be only partly "
            "restored. Repeating such a call duplicates its restored events, even with the same ids. Restoring a "
            "backup avoids this"
        )
        confirm("Restore the topic anyway?", yes=yes)


def _check_tenants(connection: Connection, topic: StoredTopic) -> None:
    """Raise CliError if the user belongs to a tenant, or if the topic's tenant is not known to exist.

    A tenant's user cannot restore a topic, because the broker would add the tenant's prefix to the topic's name. The
    topic's tenant must exist first, because a tenant cannot be created once topics with its prefix exist.
    """
    with BrokerPool(connection) as brokers:
        user_tenant = own_tenant(brokers)
        tenants = visible_tenants(brokers)
    hint = "use an operator's login with --command-config FILE. Nothing was changed"
    if user_tenant:
        raise CliError(f"a user of tenant {user_tenant} cannot restore a topic", hint=hint, code=Exit.DENIED)
    # Some manifests may have an empty tenant name; `max` prefers a name that is set.
    owner = max(manifest.tenant for manifest in topic.manifests.values())
    if not owner or owner in (tenants or ()):
        return
    belongs = printable(f"topic {topic.name} belongs to tenant {owner}")
    if tenants is None:
        raise CliError(f"{belongs}, but this user may not check that the tenant exists", hint=hint, code=Exit.DENIED)
    raise CliError(
        f"{belongs}, but that tenant does not exist in this cluster",
        hint=printable(f"run `moldau tenant create {owner}`, and repeat this command. Nothing was changed"),
        code=Exit.NOT_FOUND,
    )


def _is_restored(cluster: Admin, topic: StoredTopic) -> bool:
    """Return whether an earlier restore has created the topic. Raise CliError if another topic has its name."""
    try:
        (existing,) = cluster.topics([topic.name])
    except NotFound:
        return False
    configs = {config.name: config.value for config in cluster.topic_configs(topic.name)}
    if configs.get(ID_CONFIG) == topic.id:
        return True
    if (configs.get(FOLDER_CONFIG) or existing.id) == topic.id:
        raise _OriginalExists(
            f"the original topic {topic.name} still exists in this cluster",
            hint="restore it into another cluster, because a restored topic keeps its name. Do not delete the "
            "original: that also deletes its remote records",
        )
    raise CliError(
        f"the cluster already has a topic {topic.name} with another id, perhaps created by a client",
        hint=f"if you do not need the existing topic, stop its clients, run `moldau topic delete {topic.name}`, and "
        "repeat this command. Without --purge, the objects that you want to restore stay in the bucket. To keep the "
        f"existing topic, copy the records with `moldau remote records {topic.name} --id={topic.id}`",
    )


def _effective_configs(
    connection: Connection, topic: StoredTopic, replicas: int, configs: Mapping[str, str]
) -> dict[str, str]:
    """Return the configs that the new topic would have, with the cluster's defaults if the user may see them.

    Raise KafkaError if the cluster would reject the topic.
    """
    entries = [CreatableTopicConfig(name, value) for name, value in configs.items()]
    wanted = CreatableTopic(topic.name, topic.partitions, replicas, configs=entries)
    with BrokerPool(connection) as brokers:
        (result,) = brokers.any.ask(CreateTopicsRequest([wanted], validate_only=True), CreateTopicsResponse).topics
    raise_for_error(result.error_code, result.error_message)
    return {**configs, **{entry.name: entry.value for entry in result.configs or () if entry.value is not None}}


def _expiry(topic: StoredTopic, configs: Mapping[str, str]) -> str:
    """Describe which records retention may delete. Return "" if there are none."""
    if "delete" not in configs.get("cleanup.policy", "delete"):
        return ""
    if not configs.keys() >= {"retention.ms", "retention.bytes"}:
        return "this user cannot read the cluster's default retention; that retention may delete records"
    age_ms = int(configs["retention.ms"])
    size = int(configs["retention.bytes"])
    now_ms = time.time_ns() // 1_000_000
    count = sum(expiring_offsets(manifest, age_ms, size, now_ms) for manifest in topic.manifests.values())
    return f"retention.ms={age_ms} and retention.bytes={size} will delete up to {count} records" if count else ""


def _offsets(connection: Connection, topic: StoredTopic, timestamp: int) -> dict[int, int]:
    """Return each partition's offset for `timestamp`, omitting partitions with an error or without a leader."""
    keys = [(topic.name, partition) for partition in topic.manifests]
    with suppress(Unreachable), BrokerPool(connection) as brokers:
        offsets = partition_offsets(brokers, cluster_state(brokers).leaders, keys, timestamp)
        return {partition: offset for (_, partition), offset in offsets.items()}
    return {}


def _behind(topic: StoredTopic, ends: Mapping[int, int]) -> list[str]:
    """Return the partitions whose end offset in the cluster has not reached the end offset in the bucket."""
    return [str(index) for index, manifest in topic.manifests.items() if ends.get(index, -1) < manifest.end_offset]


def _offset_rows(connection: Connection, topic: StoredTopic, ends: Mapping[int, int]) -> list[OutputRow]:
    """Return the restored topic's offset ranges. A start offset that cannot be read is None.

    If a range differs from the range in the bucket, only a warning is printed. Records may have expired or been
    produced since the restore.
    """
    starts = read_until(
        lambda: _offsets(connection, topic, EARLIEST), lambda offsets: len(offsets) == len(ends), connection.timeout_s
    )
    rows: list[OutputRow] = []
    for partition, manifest in topic.manifests.items():
        start, end = starts.get(partition), ends[partition]
        rows.append({"topic": topic.name, "partition": partition, "start": start, "end": end})
        if (start, end) != (manifest.start_offset, manifest.end_offset):
            message(
                f"warning: partition {partition} had start {manifest.start_offset} and end {manifest.end_offset} in "
                "the bucket, but differs now. Records have expired or were added, or the leader does not respond"
            )
    return rows


def _check_readable(connection: Connection, topic: StoredTopic) -> None:
    """Raise CliError if the cluster cannot download and decrypt the topic's remote records.

    The check reads from one segment for each encryption key.
    """
    samples = {
        segment.key.partition(":")[0]: (partition, max(segment.base_offset, manifest.start_offset))
        for partition, manifest in topic.manifests.items()
        for segment in manifest.segments
    }
    for key_name, (partition, offset) in samples.items():
        if problem := _read_problem(connection, (topic.name, partition), offset):
            _print_problems(connection, topic)
            records = f"records that are encrypted with {key_name}" if key_name else "remote records"
            raise CliError(
                printable(f"the cluster cannot read {records}: {problem}"),
                hint="give all nodes the original cluster's encryption keys, run `moldau remote verify`, and retry. "
                "Until then, do not take the prefix over: a node without a key uploads new segments unencrypted",
                code=Exit.CHECK_FAILED,
            )


def _read_problem(connection: Connection, partition: PartitionKey, offset: int) -> str:
    """Return why the offset cannot be read, or "" if it can be read or was deleted by retention."""
    with BulkReader(connection, read_committed=False, partition_max_bytes=1) as reader:
        reader.seek({partition: offset})
        try:
            return "" if reader.read(connection.timeout_s) else reader.problem or "its leader does not respond"
        except OffsetOutOfRange:
            return ""
        except KafkaError as error:
            return str(error)


def _print_problems(connection: Connection, topic: StoredTopic) -> None:
    """Print the remote storage problems that the cluster reports for this topic."""
    for problem in remote_problems(connection):
        if any(partition.rpartition("-")[0] == topic.name for partition in problem.partitions):
            message(printable(f"{problem.summary}: {problem.reason}"))


def _print_limits(takeover: str) -> None:
    """Print what a restored topic lacks, and what the user should do next."""
    message(
        "note: records that were never uploaded are not included, and new records reuse their offsets. The offsets of "
        "consumer groups are not included either: set them with `moldau group reset`"
    )
    message(
        "warning: the topic has a new id, so SQL and S3 sinks stop, and other sinks write every record again. Before "
        "you start the topic's readers, set the offsets of sinks (`moldau connector offsets`), rebuild projections, "
        "and delete the state.dir of stream programs. Subscriptions handle all events again"
    )
    message("note: each partition ends at its last upload, so transactions near those times may be incomplete")
    if takeover:
        message(
            "note: this cluster only reads the bucket, and keeps new records on its disks. Once the original cluster "
            f"is gone for good, take the prefix over with {takeover}"
        )
    else:
        message("note: if this cluster was restored from a backup, `moldau cluster health` shows how to resume uploads")
