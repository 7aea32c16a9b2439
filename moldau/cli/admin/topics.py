"""`moldau topic`: list, create, describe, alter, trim and delete topics."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from functools import partial
from typing import Any

import click
from confluent_kafka import KafkaException

from moldau.cli.admin.remote_records import delete_with_note
from moldau.cli.admin.topic_lineage import lineage
from moldau.cli.common.errors import CliError, Exit, usage_errors
from moldau.cli.common.offset_ranges import offset_ranges_of, warn_if_not_milliseconds
from moldau.cli.common.option_kinds import pairs_option, repeated_option
from moldau.cli.common.options import (
    connection_options,
    connection_options_without_x,
    output_option,
    replication_factor_option,
)
from moldau.cli.common.output import confirm, emit_object, emit_rows, message, table
from moldau.cli.records.last_records import last_offsets
from moldau.client.admin.admin_client import Admin
from moldau.client.admin.log_dirs import partition_sizes
from moldau.client.config import Connection
from moldau.client.consumer.record_counts import total_count
from moldau.client.consumer.start_offset import StartKind, StartOffset, parse_start
from moldau.client.errors import NotFound, error_text, suppress_codes
from moldau.client.groups.lag import unread_records
from moldau.client.groups.offset_reset import parse_topics, partitions_of
from moldau.client.model import ConfigDescription, PartitionKey, TopicDescription
from moldau.client.net.broker_pool import BrokerPool
from moldau.core.base.errors import ErrorCode, MoldauError
from moldau.core.protocol.messages.describe_configs import ORIGINS_CONFIG
from moldau.core.protocol.mirrors import HIDDEN_MIRROR, MIRROR

PARTITIONS = click.IntRange(1, 100_000)  # librdkafka's limit
_TIERED_COLUMNS = ("local_start", "local_bytes", "remote_bytes")


@click.group()
def topic() -> None:
    """List, create, describe, alter and delete topics."""


topic.add_command(lineage)


@topic.command("list")
@click.option("--internal", is_flag=True, help="Include internal topics.")
@connection_options
@output_option
def list_topics(connection: Connection, output: str, internal: bool) -> None:
    """List the topics."""
    rows = [_topic_row(item) for item in Admin(connection).topics() if internal or not item.internal]
    emit_rows(output, ("name", "partitions", "replication_factor"), rows)


@topic.command()
@click.argument("names", metavar="NAME...", nargs=-1, required=True)
@click.option("-p", "--partitions", type=PARTITIONS, help="The number of partitions.  [default: the broker's]")
@replication_factor_option
@pairs_option("-X", "configs", help="A topic config; may be repeated.")
@click.option("--if-not-exists", is_flag=True, help="Skip topics that already exist.")
@click.option("--dry-run", is_flag=True, help="Validate the request and create nothing.")
@connection_options_without_x
@output_option
def create(
    connection: Connection,
    output: str,
    names: tuple[str, ...],
    partitions: int | None,
    replication_factor: int | None,
    configs: tuple[tuple[str, str], ...],
    **flags: bool,
) -> None:
    """Create topics.

    -X sets a topic config here, not a client setting.

    \b
    Example:
      moldau topic create orders -p 3 -X retention.ms=86400000
    """
    cluster = Admin(connection)
    dry_run = flags["dry_run"]
    for name in names:
        try:
            cluster.create_topic(name, partitions or -1, replication_factor or -1, dict(configs), validate_only=dry_run)
        except KafkaException as error:
            if not (flags["if_not_exists"] and error.args[0].code() == ErrorCode.TOPIC_ALREADY_EXISTS):
                raise
    if dry_run:
        message(f"the broker would create {', '.join(names)}")
        return
    rows = [_topic_row(item) for item in cluster.new_topics(names)]
    emit_rows(output, ("name", "partitions", "replication_factor", "id"), rows)


@topic.command()
@click.argument("names", metavar="NAME...", nargs=-1, required=True)
@click.option("--all-configs", is_flag=True, help="Include default values.")
@connection_options
@output_option
def describe(connection: Connection, output: str, names: tuple[str, ...], all_configs: bool) -> None:
    """Show partitions, offsets and configs.

    For a tiered topic, it also shows the first offset on the leader's disk, the bytes on the disks of all replicas, and
    the bytes in remote storage. Without the right describe-configs, the configs are left out.

    \b
    Example:
      moldau topic describe orders
    """
    cluster = Admin(connection)
    described = []
    for item in cluster.topics(names):
        configs = cluster.topic_configs(item.name) if all_configs else _own_configs(cluster, item.name)
        described.append(_topic_details(cluster, item, configs))
    if tiered := list(filter(_is_tiered, described)):
        _add_tiered_sizes(connection, tiered)
    if output == "table":
        for page in described:
            emit_object(output, page, partial(_topic_lines, page))
    elif len(described) == 1:
        emit_object(output, described[0], list)
    else:
        emit_rows(output, ("name",), described)


@topic.command()
@click.argument("names", metavar="NAME...", nargs=-1, required=True)
@click.option("-y", "--yes", is_flag=True, help="Do not ask for confirmation.")
@click.option("--if-exists", is_flag=True, help="Skip topics that do not exist.")
@click.option("--purge", is_flag=True, help="Delete remote records now, also those of earlier topics with these names.")
@click.option("--dry-run", is_flag=True, help="Show what would be deleted and delete nothing.")
@connection_options
@output_option
def delete(connection: Connection, output: str, names: tuple[str, ...], **flags: bool) -> None:
    """Delete topics and all their records.

    The uploaded records of a tiered topic stay in remote storage for moldau.remote.delete.delay.ms (one day by
    default), so that `moldau remote restore` can recover them. --purge also works for a topic that is already deleted.

    \b
    Example:
      moldau topic delete orders
    """
    cluster = Admin(connection)
    existing = []
    for name in names:
        try:
            existing += cluster.topics([name])
        except NotFound:
            if not flags["if_exists"] and not flags["purge"]:
                raise
    rows = [_topic_row(item) for item in existing]
    targets = [item.name for item in existing]
    if flags["purge"]:
        targets.append(f"the remote records of deleted topics named {' or '.join(names)}")
    for item in existing:
        mirror = cluster.readable_topic_config(item.name, MIRROR)
        if mirror == HIDDEN_MIRROR:
            message(f"note: a mirror copies {item.name} again, unless the cluster's operator excludes the topic")
        elif mirror:
            message(
                f"note: mirror {mirror} copies {item.name} again if its source has the topic; to prevent that, first "
                f"run `moldau mirror alter {mirror} --set topics.exclude=REGEX`"
            )
    if flags["dry_run"]:
        message(f"would delete {', '.join(targets) or 'nothing'}")
    elif flags["purge"]:
        confirm(f"Delete {', '.join(targets)}? No record can be restored.", yes=flags["yes"])
        unknown = [name for name in names if not cluster.purge_topic(name)]
        if unknown and not flags["if_exists"]:
            raise CliError(f"no existing or restorable topic is named {' or '.join(unknown)}", code=Exit.NOT_FOUND)
        message(
            "note: remote objects are erased in the background. After a restart of the cluster, that begins only "
            "after about five minutes. `moldau remote list` shows what is left"
        )
    elif existing:
        confirm(f"Delete {', '.join(targets)} and all records?", yes=flags["yes"])
        for item in existing:
            delete_with_note(cluster, item.name)
    emit_rows(output, ("name", "partitions", "replication_factor"), rows)


@topic.command()
@click.argument("names", metavar="NAME...", nargs=-1, required=True)
@pairs_option("-X", "--set", "setting", help="Set a config.")
@repeated_option("--reset", "removing", metavar="KEY", help="Reset a config to its default.")
@click.option("--dry-run", is_flag=True, help="Validate the request and change nothing.")
@connection_options_without_x
@output_option
def alter(connection: Connection, output: str, names: tuple[str, ...], **options: Any) -> None:
    """Change the configs of topics.

    \b
    Example:
      moldau topic alter orders -X retention.ms=3600000 --reset segment.ms
    """
    setting = dict(options["setting"])
    removing = options["removing"]
    dry_run = options["dry_run"]
    if not setting and not removing:
        raise CliError("give --set KEY=VALUE or --reset KEY", code=Exit.USAGE)
    cluster = Admin(connection)
    for name in names:
        cluster.alter_topic(name, setting, removing, validate_only=dry_run)
    if dry_run:
        message(f"the broker would change {', '.join(names)}")
        return
    if ORIGINS_CONFIG in removing:
        message("warning: the records have no inherited masks until their writer declares its origins again")
    rows = [
        {"topic": name, "name": key, "value": value}
        for name in names
        for key, value in sorted(_config_overrides(cluster, name, setting, removing).items())
    ]
    emit_rows(output, ("topic", "name", "value"), rows)


def _config_overrides(
    cluster: Admin, name: str, setting: dict[str, str], removing: tuple[str, ...]
) -> dict[str, str | None]:
    """Return a topic's config overrides after `topic alter`.

    The broker may still report the old configs, so this function applies the change to them itself.
    """
    known = {entry.name: entry.value for entry in cluster.topic_configs(name) if entry.own}
    return {key: value for key, value in {**known, **setting}.items() if key not in removing}


@topic.command("add-partitions")
@click.argument("name")
@click.option("-p", "--partitions", type=PARTITIONS, required=True, help="The new total number of partitions.")
@click.option("--dry-run", is_flag=True, help="Validate the request and add nothing.")
@click.option("-y", "--yes", is_flag=True, help="Do not ask for confirmation.")
@connection_options
@output_option
def add_partitions(connection: Connection, output: str, name: str, **options: Any) -> None:
    """Add partitions to a topic. This changes which partition a key maps to.

    \b
    Example:
      moldau topic add-partitions orders -p 6 --dry-run
    """
    cluster = Admin(connection)
    (before,) = cluster.topics([name])
    total = options["partitions"]
    if options["dry_run"]:
        cluster.add_partitions(name, total, validate_only=True)
        message(f"the broker would give {name} {total} partitions instead of {len(before.partitions)}")
        return
    confirm(f"Give {name} {total} partitions? This cannot be undone, and changes where keys go.", yes=options["yes"])
    cluster.add_partitions(name, total, validate_only=False)
    emit_rows(output, ("name", "partitions"), [{"name": name, "partitions": total}])


@topic.command()
@click.argument("names", metavar="NAME[:P,...]...", nargs=-1, required=True)
@click.option(
    "--before",
    required=True,
    metavar="WHERE",
    help="Delete records before: end (all), -N (keep the last N), an offset, or @TIME (epoch ms or ISO-8601).",
)
@click.option("--dry-run", is_flag=True, help="Show what would be deleted and delete nothing.")
@click.option("-y", "--yes", is_flag=True, help="Do not ask for confirmation.")
@connection_options
@output_option
def trim(connection: Connection, output: str, names: tuple[str, ...], **options: Any) -> None:
    """Delete the oldest records of topics.

    Record counts leave out transaction markers and compacted offsets; the output says if a count is only an upper
    bound. `--before -N` reads the last N records to find where they begin. Without READ permission, the command warns
    and keeps the last N offsets. If a partition's leader is missing or does not respond, nothing is changed.

    \b
    Example:
      moldau topic trim orders --before @2026-11-01
    """
    cluster = Admin(connection)
    keys = _partitions(cluster, names)
    with usage_errors("--before"):
        where = parse_start(options["before"])
    warn_if_not_milliseconds(options["before"])
    starts, ends = offset_ranges_of(cluster, keys)
    new_starts = _offsets(cluster, where, starts, ends)
    if where.kind is StartKind.BEFORE_END:
        new_starts |= _last_records(connection, {key: (starts[key], ends[key]) for key in keys}, where.number)
    trimmed = {key: new_start for key, new_start in new_starts.items() if new_start > starts[key]}
    counts = unread_records(connection, starts, trimmed)
    total, is_exact = total_count(counts.values())
    rows: list[dict[str, Any]] = [
        {
            "topic": key[0],
            "partition": key[1],
            "start": starts[key],
            "new_start": new_start,
            "records": counts[key].records,
            "records_is_exact": counts[key].is_exact,
        }
        for key, new_start in sorted(trimmed.items())
    ]
    if options["dry_run"]:
        message("nothing was deleted")
    elif trimmed:
        bound = "" if is_exact else "up to "
        confirm(f"Delete {bound}{total} records of {len(trimmed)} partitions?", yes=options["yes"])
        _delete_records(cluster, trimmed)
    emit_rows(output, ("topic", "partition", "start", "new_start", "records"), rows)
    if not is_exact:
        message("the record counts are upper bounds, because each offset that was not read is counted as a record")


def _delete_records(cluster: Admin, before: dict[PartitionKey, int]) -> None:
    """Delete the records before these offsets, and explain the broker's refusal for a compacted topic."""
    try:
        cluster.delete_records(before)
    except KafkaException as error:
        if error.args[0].code() != ErrorCode.POLICY_VIOLATION:
            raise
        raise CliError(
            "the broker's policy does not allow deleting these records",
            hint="for a compacted topic, first set cleanup.policy=compact,delete, which also turns on its retention",
        ) from None


@topic.command()
@click.argument("names", metavar="NAME[:P,...]...", nargs=-1, required=True)
@click.option("--at", metavar="TIME", help="Also show the first offset at or after this time (epoch ms or ISO-8601).")
@connection_options
@output_option
def offsets(connection: Connection, output: str, names: tuple[str, ...], at: str | None) -> None:
    """Show the start and end offset of each partition.

    The offsets of a partition whose leader is missing or does not respond are shown as -.

    \b
    Example:
      moldau topic offsets orders:0,1 --at 2026-11-24T08:00
    """
    cluster = Admin(connection)
    keys = _partitions(cluster, names)
    starts = cluster.offsets(keys, latest=False)
    ends = cluster.offsets(keys, latest=True)
    columns = ["topic", "partition", "start", "end"]
    rows: list[dict[str, Any]] = [
        {"topic": key[0], "partition": key[1], "start": starts.get(key), "end": ends.get(key)} for key in keys
    ]
    if at is not None:
        with usage_errors("--at"):
            where = parse_start(f"@{at}")
        warn_if_not_milliseconds(f"@{at}")
        at_time = _offsets(cluster, where, {key: start for key, start in starts.items() if key in ends}, ends)
        columns.append("at")
        rows = [{**row, "at": at_time.get((row["topic"], row["partition"]))} for row in rows]
    emit_rows(output, columns, rows)


def _last_records(
    connection: Connection, bounds: dict[PartitionKey, tuple[int, int]], count: int
) -> dict[PartitionKey, int]:
    """Return the offset at which the last `count` records of each partition begin.

    If the user may not read the records, print a warning and return {}.
    """
    settings = {"group.id": "moldau-consume", "enable.auto.commit": False, "enable.partition.eof": True}
    consumer = connection.consumer(settings | {"fetch.wait.max.ms": 50})
    with closing(consumer), suppress_codes(KafkaException, ErrorCode.TOPIC_AUTHORIZATION_FAILED):
        return last_offsets(consumer, bounds, count, connection.timeout_s)
    message(f"warning: counting records needs READ; {count} offsets are kept, and may hold fewer records")
    return {}


def _partitions(cluster: Admin, names: tuple[str, ...]) -> list[PartitionKey]:
    """Return the partitions that arguments of the form TOPIC[:P,...] select."""
    with usage_errors():
        wanted = parse_topics(names)
    topics = cluster.topics(sorted(wanted))
    try:
        return partitions_of(topics, wanted)
    except ValueError as error:
        raise NotFound(str(error)) from None


def _offsets(
    cluster: Admin, where: StartOffset, starts: dict[PartitionKey, int], ends: dict[PartitionKey, int]
) -> dict[PartitionKey, int]:
    """Resolve `where` to an offset in each partition. A time after the last record gives the end offset."""
    if where.kind is not StartKind.TIME:
        return {key: where.offset(start, ends[key]) for key, start in starts.items()}
    at_time = cluster.offsets_at(dict.fromkeys(starts, where.number))
    return {key: at if at >= 0 else ends[key] for key, at in at_time.items()}


def _topic_row(item: TopicDescription) -> dict[str, Any]:
    return {
        "name": item.name,
        "partitions": len(item.partitions),
        "replication_factor": item.replication_factor,
        "internal": item.internal,
        "id": item.id,
    }


def _own_configs(cluster: Admin, name: str) -> list[ConfigDescription] | None:
    """Return the configs that are set on a topic. If the user may not read them, print a note and return None."""
    with suppress_codes(KafkaException, ErrorCode.TOPIC_AUTHORIZATION_FAILED):
        return [config for config in cluster.topic_configs(name) if config.own]
    message(f"note: the configs are not shown; they require describe-configs on topic {name}")
    return None


def _is_tiered(details: dict[str, Any]) -> bool:
    return str((details["configs"] or {}).get("remote.storage.enable")).lower() == "true"


def _topic_details(cluster: Admin, item: TopicDescription, configs: list[ConfigDescription] | None) -> dict[str, Any]:
    """Return a topic's partitions, offsets and configs for `topic describe`."""
    starts = cluster.offsets(item.keys, latest=False)
    ends = cluster.offsets(item.keys, latest=True)
    partitions = [
        {
            "partition": partition.id,
            "leader": partition.leader,
            "replicas": list(partition.replicas),
            "isr": list(partition.isr),
            "start": starts.get((item.name, partition.id)),
            "end": ends.get((item.name, partition.id)),
        }
        for partition in item.partitions
    ]
    return {
        "name": item.name,
        "id": item.id,
        "internal": item.internal,
        "replication_factor": item.replication_factor,
        "partitions": partitions,
        "configs": None if configs is None else {config.name: config.value for config in configs},
    }


def _add_tiered_sizes(connection: Connection, topics: list[dict[str, Any]]) -> None:
    """Add the local start offset and the local and remote sizes to each partition row of the topics."""
    try:
        with BrokerPool(connection) as brokers:
            sizes = partition_sizes(brokers)
    except MoldauError as error:
        message(f"warning: the local and remote sizes are unknown: {error_text(error)}")
        sizes = {}
    for item in topics:
        for row in item["partitions"]:
            row |= dict.fromkeys(_TIERED_COLUMNS)
            if size := sizes.get((item["name"], row["partition"])):
                row["local_start"] = size.local_starts.get(row["leader"])
                row["local_bytes"] = size.local_bytes
                row["remote_bytes"] = size.remote_bytes


def _topic_lines(item: dict[str, Any]) -> Iterator[str]:
    yield f"Topic {item['name']}  id {item['id']}  replication factor {item['replication_factor']}"
    configs = item["configs"] or {}
    mirror = configs.get(MIRROR)
    if mirror == HIDDEN_MIRROR:
        yield "  This topic is a read-only copy until the cluster's operator promotes it."
    elif mirror:
        yield f"  This topic is a read-only copy: see `moldau mirror status {mirror}`."
    for name, value in configs.items():
        yield f"  {name}={value}"
    tiered = [column for column in _TIERED_COLUMNS if any(column in row for row in item["partitions"])]
    yield from table(("partition", "leader", "replicas", "isr", "start", "end", *tiered), item["partitions"])
    yield ""
