"""`moldau group`: consumer groups and share groups, with their members, lag, offsets and configs."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict
from functools import partial
from pathlib import Path
from typing import Any

import click

from moldau.cli.admin.group_retry import retry
from moldau.cli.common.errors import CliError, Exit, usage_errors
from moldau.cli.common.offset_ranges import offset_ranges_of, warn_if_not_milliseconds
from moldau.cli.common.option_kinds import file_option, pairs_option, repeated_option
from moldau.cli.common.options import connection_options, connection_options_without_x, output_option
from moldau.cli.common.output import confirm, emit_object, emit_rows, message, table
from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.client.errors import NotFound, UnsupportedApi
from moldau.client.groups.group_admin import CONSUMER, SHARE, SHARE_GROUPS_DISABLED
from moldau.client.groups.group_configs import SHARE_PREFIXES, alter_group_configs, describe_group_configs
from moldau.client.groups.in_flight import BLOCKED_HINT, records_in_flight
from moldau.client.groups.lag import PartitionLag, unread_records
from moldau.client.groups.offset_reset import (
    OffsetBounds,
    OffsetChange,
    ResetStrategy,
    clamped,
    parse_target,
    parse_topics,
    partitions_of,
    plan,
    read_plan,
)
from moldau.client.groups.share_offsets import (
    delete_share_offsets,
    readable_ends,
    require_share_groups,
    reset_share_offsets,
)
from moldau.client.model import GroupDescription, MemberDescription, PartitionKey
from moldau.client.net.broker_pool import BrokerPool
from moldau.core.base.errors import KafkaError
from moldau.core.base.text import decode_text
from moldau.core.protocol.share_texts import EXPIRED_LOCKS_HINT

_Ranges = tuple[dict[PartitionKey, int], dict[PartitionKey, int]]  # start offsets and end offsets
_RangeLookup = Callable[[Sequence[PartitionKey]], _Ranges]

_NO_SHARE_GROUPS = "share groups cannot be read with this login; use PEM files, PLAIN, SCRAM or OAUTHBEARER"


@click.group(commands=[retry])
def group() -> None:
    """Manage consumer groups and share groups.

    All commands support the classic group protocol, KIP-848 (group.protocol=consumer) and share groups. A share
    group has a start offset in place of a committed one: all records before it are finished.
    """


@group.command("list")
@connection_options
@output_option
def list_groups(connection: Connection, output: str) -> None:
    """List consumer groups and share groups."""
    rows = [{"name": item.name, "state": item.state, "type": item.kind} for item in _all_groups(Admin(connection))]
    emit_rows(output, ("name", "state", "type"), rows)


@group.command()
@click.argument("name")
@connection_options
@output_option
def describe(connection: Connection, output: str, name: str) -> None:
    """Show a group's members, assignments, offsets and lag.

    Lag counts records. Unlike Kafka's tool, Moldau leaves out transaction markers, aborted records and compacted
    offsets. In JSON, lag_is_exact is false if the lag is an upper bound or leaves out offline partitions. An offline
    partition's end is null. If a committed offset is after the log end, its lag counts as 0, with a warning.

    For a KIP-848 group, it also shows the epochs, and each member's protocol and target assignment.

    A share group's lag counts the records that are waiting or in flight, including aborted ones unless the group is
    read_committed. If records were finished out of order, the lag can include markers and compacted offsets. In JSON,
    the start offset is named committed. Dead letters that cannot be written cause a warning. Each partition's leader
    counts accepted, redelivered and rejected records and expired locks. These counts restart when the leader changes.

    \b
    Example:
      moldau group describe billing
    """
    cluster = Admin(connection)
    item = group_details(connection, cluster, name)
    emit_object(output, item, lambda: _group_lines(item))
    _warn_of_unknown_lag(item)


@group.command("lag")
@click.argument("names", metavar="[NAME...]", nargs=-1)
@connection_options
@output_option
def show_lag(connection: Connection, output: str, names: tuple[str, ...]) -> None:
    """Show the lag of each group, largest first."""
    cluster = Admin(connection)
    rows = []
    incomplete = []
    unstarted = []
    for name in names or [item.name for item in _all_groups(cluster)]:
        item = group_details(connection, cluster, name)
        behind = [row for row in item["offsets"] if row["lag"]]
        _warn_of_unknown_lag(item)
        if _has_offline(item):
            incomplete.append(name)
        elif _has_unstarted(item):
            unstarted.append(name)
        rows.append(
            {
                "name": name,
                "state": item["state"],
                "members": len(item["members"]),
                "lag": item["lag"],
                "lag_is_exact": item["lag_is_exact"],
                "partitions_behind": len(behind),
            }
        )
    rows.sort(key=lambda row: -row["lag"])
    emit_rows(output, ("name", "state", "members", "lag", "partitions_behind"), rows)
    if incomplete:
        message(f"The lag leaves out offline partitions: {', '.join(incomplete)}")
    if unstarted:
        message(f"The lag leaves out partitions without a start offset: {', '.join(unstarted)}")
    if bounded := [
        row["name"] for row in rows if not row["lag_is_exact"] and row["name"] not in incomplete + unstarted
    ]:
        message(f"The lag is an upper bound, because not all offsets could be examined: {', '.join(bounded)}")


@group.command()
@click.argument("name")
@click.option("--to", "target", metavar="WHERE", help="The new offset (see above).")
@file_option("--from-file", help="Read the offsets from lines of TOPIC,PARTITION,OFFSET.")
@repeated_option(
    "-t",
    "--topic",
    "topics",
    metavar="TOPIC[:P,...]",
    help="Only this topic or these partitions; may be repeated.  [default: all with a committed offset]",
)
@click.option("--share", is_flag=True, help="If the group does not exist, create it as a share group.")
@click.option("--dry-run", is_flag=True, help="Show the plan and change nothing.")
@click.option("-y", "--yes", is_flag=True, help="Do not ask for confirmation.")
@connection_options
@output_option
def reset(connection: Connection, output: str, name: str, **options: Any) -> None:
    """Reset a group's committed offsets. The group must have no members.

    \b
    WHERE is one of
      earliest, latest   the log start offset, or the end offset
      current            the committed offset, clamped to the partition's range
      N                  offset N
      +N, -N             the committed offset shifted by N
      @TIME              the first record at or after this time (epoch ms or ISO-8601)
      -PT1H, -P2D        the first record since this long ago (an ISO-8601 duration)

    The file of --from-file has lines of TOPIC,PARTITION,OFFSET, as Kafka's tool writes them. If a partition's leader is
    missing or does not respond, nothing is changed.

    A share group also forgets its acknowledgements and delivery counts: it gets every record from the new offset on. A
    read_committed share group cannot be reset past the first open transaction. A missing group is created. It becomes a
    share group if you give --share, or if share group configs exist for its name.

    \b
    Examples:
      moldau group reset billing --to @2026-11-24T08:00 --dry-run
      moldau group reset billing --to -100 -t orders:0,1 --yes
    """
    if (options["target"] is None) == (options["from_file"] is None):
        raise CliError("give --to or --from-file", code=Exit.USAGE)
    cluster = Admin(connection)
    committed, shared = _offsets(cluster, name)
    if shared is None and not committed and _is_configured_share_group(cluster, name):
        options["share"] = True
    if options["share"] and shared is None:
        _check_new_share_group(connection, cluster, name)
    ranges_of = partial(offset_ranges_of, cluster)
    if shared or options["share"]:
        ranges_of = partial(_share_ranges_of, connection, cluster, name)
    with usage_errors():
        steps = _steps(cluster, ranges_of, committed, shared.partitions if shared else sorted(committed), options)
    if not steps:
        raise CliError(f"group {name} has no committed offsets", code=Exit.NOT_FOUND, hint="select topics with --topic")
    rows = [{**asdict(step), "change": step.change} for step in steps]
    if not options["dry_run"]:
        changes = {step.key: step.new for step in steps}
        _check_no_members(cluster, name)
        confirm(f"Set {len(changes)} offsets of group {name}?", yes=options["yes"])
        if shared or options["share"]:
            with BrokerPool(connection) as brokers:
                reset_share_offsets(brokers, name, changes)
        else:
            cluster.commit(name, changes)
    emit_rows(output, ("topic", "partition", "current", "new", "change"), rows)
    if options["dry_run"]:
        message("nothing was changed")


@group.command()
@click.argument("names", metavar="NAME...", nargs=-1, required=True)
@click.option("--dry-run", is_flag=True, help="Show what would be deleted and delete nothing.")
@click.option("-y", "--yes", is_flag=True, help="Do not ask for confirmation.")
@connection_options
@output_option
def delete(connection: Connection, output: str, names: tuple[str, ...], **flags: bool) -> None:
    """Delete empty groups and their committed offsets. Their configs stay.

    \b
    Example:
      moldau group delete billing
    """
    cluster = Admin(connection)
    items = [_group(cluster, name) for name in names]
    if flags["dry_run"]:
        message(f"would delete {', '.join(names)}")
    else:
        confirm(f"Delete {', '.join(names)} and all committed offsets?", yes=flags["yes"])
        for name in names:
            cluster.delete_group(name)
    emit_rows(output, ("name", "state"), [{"name": item.name, "state": item.state} for item in items])


@group.command("delete-offsets")
@click.argument("name")
@click.option(
    "-t",
    "--topic",
    "topics",
    multiple=True,
    required=True,
    metavar="TOPIC[:P,...]",
    help="A topic, or some of its partitions; may be repeated.",
)
@click.option("--dry-run", is_flag=True, help="Show what would be deleted and delete nothing.")
@click.option("-y", "--yes", is_flag=True, help="Do not ask for confirmation.")
@connection_options
@output_option
def delete_offsets(connection: Connection, output: str, name: str, **options: Any) -> None:
    """Delete offsets of topics that a group no longer consumes.

    A share group must have no members, and can only forget whole topics.

    \b
    Example:
      moldau group delete-offsets billing -t orders
    """
    with usage_errors():
        wanted = parse_topics(options["topics"])
    cluster = Admin(connection)
    committed, shared = _offsets(cluster, name)
    if shared and any(wanted.values()):
        raise CliError("share group offsets are deleted for whole topics", code=Exit.USAGE, hint="omit the partitions")
    keys = [key for key in (shared.partitions if shared else sorted(committed)) if key[0] in wanted]
    to_delete = {key: committed.get(key) for key in keys if not wanted[key[0]] or key[1] in wanted[key[0]]}
    rows = [{"topic": key[0], "partition": key[1], "committed": offset} for key, offset in to_delete.items()]
    if options["dry_run"]:
        message(f"would delete {len(to_delete)} offsets")
    elif to_delete:
        confirm(f"Delete {len(to_delete)} committed offsets of group {name}?", yes=options["yes"])
        if shared:
            with BrokerPool(connection) as brokers:
                delete_share_offsets(brokers, name, sorted({topic for topic, _ in to_delete}))
        else:
            cluster.delete_offsets(name, list(to_delete))
    emit_rows(output, ("topic", "partition", "committed"), rows)


@group.command()
@click.argument("name")
@click.option("--all", "with_defaults", is_flag=True, help="Include default values.")
@connection_options
@output_option
def configs(connection: Connection, output: str, name: str, with_defaults: bool) -> None:
    """Show the configs of a group, which need not exist yet.

    \b
    Example:
      moldau group configs mailers --all
    """
    with BrokerPool(connection) as brokers:
        entries = [entry for entry in describe_group_configs(brokers, name) if entry.own or with_defaults]
    rows = [{"name": entry.name, "value": entry.value, "source": entry.source} for entry in entries]
    emit_rows(output, ("name", "value", "source"), rows)


@group.command()
@click.argument("name")
@pairs_option("-X", "--set", "setting", help="Set a config.")
@repeated_option("--reset", "removing", metavar="KEY", help="Reset a config to its default.")
@click.option("--dry-run", is_flag=True, help="Validate the request and change nothing.")
@connection_options_without_x
@output_option
def alter(connection: Connection, output: str, name: str, **options: Any) -> None:
    """Change the configs of a group, which need not exist yet.

    \b
    Example:
      moldau group alter mailers --set share.auto.offset.reset=earliest
    """
    setting = dict(options["setting"])
    removing = options["removing"]
    if not setting and not removing:
        raise CliError("give --set KEY=VALUE or --reset KEY", code=Exit.USAGE)
    with BrokerPool(connection) as brokers:
        alter_group_configs(brokers, name, setting, removing, validate_only=options["dry_run"])
        if options["dry_run"]:
            message(f"the broker would change {name}")
            return
        # Merge the change into the response, because the responding broker may not have seen it yet.
        overrides = {entry.name: entry.value for entry in describe_group_configs(brokers, name) if entry.own} | setting
    rows = [{"name": key, "value": overrides[key]} for key in sorted(overrides) if key not in removing]
    emit_rows(output, ("name", "value"), rows)


def _all_groups(cluster: Admin) -> list[GroupDescription]:
    groups = cluster.groups()
    shared = cluster.share_groups()
    if shared is None:
        message(f"warning: {_NO_SHARE_GROUPS}")
    return sorted([*groups, *(shared or ())], key=lambda item: item.name)


def _group(cluster: Admin, name: str) -> GroupDescription:
    """Return the consumer group or share group with this name. Raise NotFound if there is none."""
    try:
        return cluster.group(name)
    except NotFound:
        if shared := cluster.share_group(name):
            return shared
        if not cluster.reads_share_groups:
            raise NotFound(f"there is no consumer group {name}, and {_NO_SHARE_GROUPS}") from None
        raise


def _offsets(cluster: Admin, name: str) -> tuple[Mapping[PartitionKey, int], GroupDescription | None]:
    """Return a group's current offsets, and its description if it is a share group (otherwise None).

    Raise CliError if a share group's offsets cannot be read.
    """
    committed = cluster.committed(name)
    shared = None if committed else cluster.share_group(name)
    if shared and shared.offsets_problem == SHARE_GROUPS_DISABLED:
        raise CliError(SHARE_GROUPS_DISABLED)
    if shared and shared.offsets_problem:
        raise CliError(
            f"the offsets of share group {name} cannot be read: {shared.offsets_problem}",
            hint="`moldau cluster health` shows partitions without a leader",
        )
    return shared.committed if shared else committed, shared


def _is_configured_share_group(cluster: Admin, name: str) -> bool:
    """Return whether the name has share group configs and is not used by a consumer group.

    Such a name is meant for a share group. If a consumer group took the name, the share consumers could not join.
    """
    with suppress(NotFound):
        cluster.group(name)
        return False
    # Assume no share group configs if the user lacks the right to read them, or the cluster has no group configs.
    with suppress(KafkaError, UnsupportedApi):
        return cluster.reads_share_groups and any(key.startswith(SHARE_PREFIXES) for key in cluster.group_configs(name))
    return False


def _check_new_share_group(connection: Connection, cluster: Admin, name: str) -> None:
    """Raise an error if the cluster does not support share groups, or a consumer group has this name."""
    with BrokerPool(connection) as brokers:
        require_share_groups(brokers)
    with suppress(NotFound):
        cluster.group(name)
        raise CliError(f"{name} is a consumer group", hint="leave out --share, or choose another name")


def _share_ranges_of(connection: Connection, cluster: Admin, name: str, keys: Sequence[PartitionKey]) -> _Ranges:
    """Return the partitions' start offsets, and the end offsets up to which the share group can read."""
    starts, ends = offset_ranges_of(cluster, keys)
    with BrokerPool(connection) as brokers:
        return starts, readable_ends(brokers, name, ends)


def _steps(
    cluster: Admin,
    ranges_of: _RangeLookup,
    committed: Mapping[PartitionKey, int],
    known: list[PartitionKey],
    options: Mapping[str, Any],
) -> list[OffsetChange]:
    """Return the offset changes that the options of `group reset` request.

    If the options select no partitions, the `known` partitions are reset. Raise ValueError for an invalid option.
    """
    if options["from_file"] is not None:
        text = decode_text(Path(options["from_file"]).read_bytes(), options["from_file"])
        return _clamped(cluster, ranges_of, read_plan(text.splitlines(), committed))
    target = parse_target(options["target"], time.time_ns() // 1_000_000)
    warn_if_not_milliseconds(options["target"])
    wanted = parse_topics(options["topics"])
    keys = partitions_of(cluster.topics(sorted(wanted)), wanted) if wanted else known
    starts, ends = ranges_of(keys)
    at_time = cluster.offsets_at(dict.fromkeys(keys, target.number)) if target.kind is ResetStrategy.TIME else {}
    return plan(target, committed, {key: OffsetBounds(starts[key], ends[key], at_time.get(key, -1)) for key in keys})


def _clamped(cluster: Admin, ranges_of: _RangeLookup, steps: Sequence[OffsetChange]) -> list[OffsetChange]:
    """Clamp each new offset to its partition's range.

    Raise NotFound for an unknown topic, and ValueError for an unknown partition.
    """
    wanted: dict[str, frozenset[int]] = {}
    for step in steps:
        wanted[step.topic] = wanted.get(step.topic, frozenset()) | {step.partition}
    keys = partitions_of(cluster.topics(sorted(wanted)), wanted)
    return clamped(steps, *ranges_of(keys))


def _check_no_members(cluster: Admin, name: str) -> None:
    try:
        item = _group(cluster, name)
    except NotFound:
        return  # a new group has no members; the reset will create it
    if item.members:
        raise CliError(
            f"group {name} has {len(item.members)} members: offsets can only be reset while it is empty",
            hint="stop the group's consumers, then try again",
        )


def group_details(connection: Connection, cluster: Admin, name: str) -> dict[str, Any]:
    """Return a group's members, offsets and lag for `--output json`. Raise NotFound for an unknown group."""
    item = _group(cluster, name)
    is_shared = item.kind == SHARE
    committed = item.committed if is_shared else cluster.committed(item.name)
    owners = {} if is_shared else item.owners
    keys = sorted({*committed, *item.partitions})
    ends = cluster.offsets(keys, latest=True)
    unread = unread_records(connection, committed, ends, item if is_shared else None)
    offsets = [
        {
            "topic": key[0],
            "partition": key[1],
            "committed": committed.get(key),
            "end": ends.get(key),
            "lag": unread[key].records if key in unread else None,
            "member": owners[key].id if key in owners else None,
        }
        for key in keys
    ]
    return {
        "name": item.name,
        "state": item.state,
        "type": item.kind,
        "assignor": item.assignor,
        "coordinator": item.coordinator,
        "epoch": item.epoch,
        "assignment_epoch": item.assignment_epoch,
        "members": [_member(member, item.kind) for member in item.members],
        "offsets": offsets,
        "lag": sum(row["lag"] for row in offsets if isinstance(row["lag"], int)),
        "lag_is_exact": all(count.is_exact for count in unread.values())
        and ends.keys() >= set(keys)
        and not item.offsets_problem
        and None not in item.share_lag.values(),
        **(_share_details(connection, item) if is_shared else {}),
    }


def _share_details(connection: Connection, item: GroupDescription) -> dict[str, Any]:
    """Return the fields of `group describe` that only share groups have."""
    with BrokerPool(connection) as brokers:
        in_flight = records_in_flight(brokers, [item])[item.name]
    counts = in_flight.total_counts
    return {
        "offsets_problem": item.offsets_problem or None,
        "blocked_dead_letters": {_text(key): count for key, count in sorted(in_flight.blocked.items())},
        "deliveries": None if counts is None else {**counts._asdict(), "delayed": sum(in_flight.delayed.values())},
    }


def _member(member: MemberDescription, kind: str) -> dict[str, Any]:
    return {
        "member": member.id,
        "client_id": member.client_id,
        "host": member.host,
        "instance_id": member.instance_id,
        "protocol": "classic" if member.classic else kind,
        "epoch": member.epoch,
        "pattern": member.pattern,
        "assignment": [_text(key) for key in member.assignment],
        "target": None if member.target is None else [_text(key) for key in member.target],
    }


def _text(key: PartitionKey) -> str:
    return f"{key[0]}-{key[1]}"


def _has_offline(item: dict[str, Any]) -> bool:
    """Return whether some offsets of the described group are unknown, as for an offline partition."""
    return bool(item.get("offsets_problem")) or any(row["end"] is None for row in item["offsets"])


def _has_unstarted(item: dict[str, Any]) -> bool:
    """Return whether the described group is a share group that lacks a start offset in some partition."""
    return item["type"] == SHARE and any(row["committed"] is None for row in item["offsets"])


def _warn_of_unknown_lag(item: dict[str, Any]) -> None:
    """Warn about a group's unreadable offsets, blocked dead letters, and offsets after the log end."""
    if problem := item.get("offsets_problem"):
        message(f"warning: not all offsets of share group {item['name']} could be read: {problem}")
    if blocked := item.get("blocked_dead_letters"):
        message(
            f"warning: share group {item['name']} cannot write {sum(blocked.values())} dead letters, so "
            f"{', '.join(blocked)} will stall; {BLOCKED_HINT}"
        )
    parts = (PartitionLag(row["topic"], row["partition"], row["committed"], row["end"]) for row in item["offsets"])
    if places := [f"{part.topic}-{part.partition}" for part in parts if part.is_after_end]:
        # Do not advise resetting a share group on Moldau, because the partition leader moves the offset back by itself.
        # After a manual reset, the leader would not notice that records were lost.
        step = "choose an offset with `moldau group reset`"
        if item.get("type") == SHARE:
            step = "Moldau moves the offset back automatically; on Apache Kafka, run `moldau group reset`"
        message(
            f"warning: the offset of group {item['name']} is after the log end in {', '.join(places)}, so the lag is "
            f"unknown and the group may skip records; {step}. In a mirrored topic, just wait for the records"
        )


def _group_lines(item: dict[str, Any]) -> Iterator[str]:
    """Yield the text output of `group describe`: a summary line, the offsets and the members."""
    lag = f"{'' if item['lag_is_exact'] else 'at most '}{item['lag']}"
    if _has_unstarted(item):
        lag = f"{item['lag']} + partitions without a start offset"
    if _has_offline(item):
        lag = f"{item['lag']} + offline partitions"
    if item.get("offsets_problem") == SHARE_GROUPS_DISABLED:
        lag = "unknown"
    epochs = "" if item["epoch"] is None else f"epoch {item['epoch']}  "
    if item["assignment_epoch"] != item["epoch"]:
        epochs += f"assignment of epoch {item['assignment_epoch']}  "
    yield (
        f"Group {item['name']}  {item['state']}  {item['type']}  assignor {item['assignor'] or '-'}  "
        f"coordinator {item['coordinator']}  {epochs}lag {lag}"
    )
    yield ""
    if item["offsets"] and item["type"] == SHARE:
        rows = [{**row, "start": row["committed"]} for row in item["offsets"]]
        yield from table(("topic", "partition", "start", "end", "lag"), rows)
        yield ""
    elif item["offsets"]:
        yield from table(("topic", "partition", "committed", "end", "lag", "member"), item["offsets"])
        yield ""
    if counts := item.get("deliveries"):
        yield (
            f"Accepted {counts['accepted']}  redelivered {counts['redelivered']}  rejected {counts['rejected']}  "
            f"expired locks {counts['expired']}  waiting for a retry {counts['delayed']}"
        )
        if counts["expired"]:
            yield EXPIRED_LOCKS_HINT
        yield ""
    if item["members"]:
        extra_columns = ("protocol", "epoch", "target") if item["type"] == CONSUMER else ()
        yield from table(("member", "client_id", "host", "assignment", *extra_columns), item["members"])
