"""`moldau remote`: list, verify, print and restore what tiered storage keeps in a bucket."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from datetime import UTC, datetime
from typing import Any

import click

from moldau.cli.broker.log_tools import print_stored_records
from moldau.cli.broker.remote_restore import RestoreOptions, restore_all, restore_topic
from moldau.cli.broker.remote_verify import leader_logs, missing_topics, verify_partitions
from moldau.cli.broker.storage import running_settings_of, settings_options
from moldau.cli.common.errors import CliError, Exit
from moldau.cli.common.option_kinds import limit_option, pairs_option
from moldau.cli.common.options import (
    NumberRange,
    connection_options_without_x,
    output_option,
    replication_factor_option,
)
from moldau.cli.common.output import emit_rows, message, printable, table
from moldau.cli.common.platform_defaults import platform_use
from moldau.client.config import Connection
from moldau.core.base.errors import MoldauError
from moldau.core.offline.remote.catalog import Catalog, StoredTopic, key_names
from moldau.core.offline.remote.histories import History, kept_histories
from moldau.core.offline.remote.records import kept_records, listed_records
from moldau.core.offline.remote.restore_plan import FIXED_CONFIGS, restore_configs
from moldau.core.offline.topic_layout import TopicLayout
from moldau.core.offline.topic_reader import OfflineMessage
from moldau.core.protocol.batch import Record

_COLUMNS = ("topic", "id", "partition", "start", "end", "segments", "bytes")
_id_option = click.option(
    "--id", "topic_id", metavar="ID", help="The topic's id, if several topics in the bucket share this name."
)


@click.group()
def remote() -> None:
    """List, verify and restore the topics in remote storage.

    These commands read the bucket directly, with a broker's settings (-c, -X and MOLDAU_... variables). They never
    modify the bucket.
    """


@remote.command("list")
@click.argument("topic", required=False)
@settings_options
@output_option
def list_partitions(output: str, topic: str | None, **options: Any) -> int:
    """List the partitions in the bucket, optionally only for TOPIC.

    KEYS are the names of the encryption keys that a partition needs, and PLAIN counts its segments that are not
    encrypted. KEPT counts the segments that were abandoned after a takeover or the loss of a manifest: they are not
    part of the log, and stay until the topic is deleted. `moldau remote records --kept` prints them. Exits with 6 if a
    manifest is missing or damaged.

    Only a deleted topic has PURGE AT. It can be restored until that time.

    \b
    Example:
      moldau remote list -c /etc/moldau/moldau.toml
    """
    catalog = _catalog(options)
    topics = _topics(catalog, topic)
    cluster_id, problems = _owner(catalog)
    rows = []
    for stored in topics:
        problems += stored.problems.values()
        purge_at = catalog.purge_time(stored)
        for partition in range(stored.partitions):
            manifest = stored.manifests.get(partition)
            keys = kept = None
            if manifest is not None:
                keys = key_names(manifest, catalog.bucket.abandoned(stored.path(partition), manifest))
                kept = len(manifest.kept)
            details = {"keys": keys, "kept": kept, "cluster_id": cluster_id, "problem": stored.problems.get(partition)}
            plain = None if manifest is None else sum(not segment.key for segment in manifest.segments)
            rows.append(_row(stored, partition) | details | {"plain": plain, "purge_at": purge_at})
    message(printable(f"{catalog.config.url} belongs to cluster {cluster_id or '(unknown)'}"))
    emit_rows(output, (*_COLUMNS, "keys", "plain", "kept", "purge_at"), rows)
    return _report(problems)


@remote.command()
@click.argument("topic", required=False)
@settings_options
@connection_options_without_x
@output_option
def verify(connection: Connection, output: str, topic: str | None, **options: Any) -> int:
    """Download and check all remote objects, or only TOPIC's.

    Each object in a manifest must exist, be decryptable, and match its checksum. The manifest must have no gaps, and
    must not be older than the segments. If the cluster responds, the manifest must also list all offsets before the
    leader's local log. Exits with 6 if a check fails. The cluster may be running or gone. The store may charge for the
    downloads.

    If the cluster does not respond and the manifest lacks one uploaded segment, RESULT is `unknown`. Either a leader is
    about to add the segment, or the manifest is outdated.

    \b
    Example:
      moldau remote verify logs -c /etc/moldau/moldau.toml -b localhost:9092
    """
    catalog = _catalog(options)
    logs = leader_logs(connection, topic)
    topics = _topics(catalog, topic)
    cluster_id, problems = _owner(catalog)
    if cluster_id == logs.cluster_id:  # compare topics only with the cluster that owns this bucket
        problems += missing_topics(catalog, logs)
    code = _report(problems)
    rows = []
    uncompared = []
    for stored in topics:
        for partition, (problems, doubt) in verify_partitions(catalog, stored, logs):
            code = _report(problems) or code  # report now, because the remaining checks may take hours
            if doubt:
                _warn(doubt)
            if not (is_compared := partition in logs.of(stored)):
                uncompared.append(f"{stored.name}-{partition}")
            result = _verify_result(has_problems=bool(problems), is_doubtful=bool(doubt))
            rows.append(_row(stored, partition) | {"result": result, "problems": problems, "compared": is_compared})
    emit_rows(output, (*_COLUMNS, "result"), rows)
    if uncompared or logs.failure:
        message(printable(logs.note(uncompared)))
    if code:
        message("hint: check the encryption keys, or restore these objects from earlier versions or from a backup")
    return code


@remote.command()
@click.argument("topic")
@_id_option
@click.option("--kept", is_flag=True, help="Print the records that a bucket takeover dropped from the log.")
@click.option("--history", metavar="NAME", help="Which set of dropped records to print. Implies --kept.")
@click.option("--as-new", is_flag=True, help="Let `produce` choose partitions by key, and set new timestamps.")
@settings_options
def records(topic: str, topic_id: str | None, kept: bool, history: str | None, as_new: bool, **options: Any) -> int:
    """Print TOPIC's records from the bucket.

    Prints the committed records as `log records` does, so that `produce -i ndjson` keeps their partitions and times.
    Records that are only on a broker's disk are left out. Exits with 6 if records are missing because of damage.

    A takeover or a lost manifest can leave a series of segments outside the log. Such a series is called a history. If
    there are several, --kept lists them and prints no records. Records that are also in the log or in a later history
    are skipped. A warning names the offsets that could not be checked, because the log has not uploaded them yet.

    \b
    Example:
      moldau remote records logs --kept -c /etc/moldau/moldau.toml > kept.ndjson
    """
    catalog = _catalog(options)
    stored = _chosen(list(_topics(catalog, topic)), topic_id)
    code = _report(list(stored.problems.values()))

    def complain(problem: str) -> None:
        nonlocal code
        code = _report([problem])

    is_kept = kept or history is not None
    histories = _from_chosen(kept_histories(catalog.bucket, stored), history) if is_kept else []

    def read(partition: int) -> Iterable[list[Record]]:
        """Return a partition's record batches. With --kept, read the abandoned segments instead of the log."""
        if not is_kept:
            return listed_records(catalog.bucket, stored.path(partition), stored.manifests[partition], complain)
        return kept_records(catalog.bucket, stored, partition, histories, complain, _warn) if histories else ()

    configs = restore_configs(stored).values if stored.manifests else {}
    layout = TopicLayout(stored.partitions, {key: value for key, value in configs.items() if key not in FIXED_CONFIGS})
    batches = (
        [OfflineMessage(topic, partition, record) for record in batch]
        for partition in stored.manifests
        for batch in read(partition)
    )
    print_stored_records(batches, None if as_new else layout)
    return code


@remote.command()
@click.argument("topic", required=False)
@_id_option
@click.option(
    "--all", "all_topics", is_flag=True, help="Restore every topic that the cluster lacks, except deleted ones."
)
@click.option("--include-deleted", is_flag=True, help="With --all, also restore deleted topics.")
@replication_factor_option
@pairs_option("--set", "configs", help="Replace a topic config; may be repeated.")
@limit_option("--wait", NumberRange(0, 86_400), 120, "How long to wait for the leaders.", metavar="SECONDS")
@click.option("-y", "--yes", is_flag=True, help="Do not ask if records would expire or events may be incomplete.")
@settings_options
@connection_options_without_x
@output_option
def restore(
    connection: Connection,
    output: str,
    topic: str | None,
    topic_id: str | None,
    all_topics: bool,
    include_deleted: bool,
    replication_factor: int | None,
    configs: tuple[tuple[str, str], ...],
    wait: float,
    yes: bool,
    **options: Any,
) -> int:
    """Create TOPIC in a running cluster from the bucket alone.

    The topic gets the partitions, configs and offsets that the bucket has. Nothing is copied, so the cluster's brokers
    must use this bucket. Records that were never uploaded and the offsets of consumer groups are not restored. For a
    tenant's topic, create the tenant first, and restore TENANT.TOPIC with an operator's login.

    A deleted topic can be restored for moldau.remote.delete.delay.ms, which cancels the deletion of its objects. With
    --all, a topic that fails does not stop the others.

    A new cluster only reads the bucket until it becomes the owner of the bucket's prefix; this command prints how to
    take the prefix over. After that, objects are deleted when they expire or when the topic is deleted. If the command
    is interrupted, repeat it.

    \b
    Example:
      moldau remote restore logs -r 3 -c /etc/moldau/moldau.toml -b localhost:9092
    """
    if all_topics == (topic is not None) or (topic_id if all_topics else include_deleted):
        raise CliError("give either TOPIC [--id ID] or --all [--include-deleted]", code=Exit.USAGE)
    if fixed := [name for name, _ in configs if name in FIXED_CONFIGS]:
        raise CliError(f"--set cannot change {fixed[0]}: the restore sets it", code=Exit.USAGE)
    catalog = _catalog(options)
    wanted = RestoreOptions(replication_factor or -1, dict(configs), wait, yes, output)
    if all_topics:
        return restore_all(connection, catalog, _topics(catalog, None), wanted, include_deleted=include_deleted)
    return restore_topic(connection, catalog, _chosen(list(_topics(catalog, topic)), topic_id), wanted)


def _catalog(options: dict[str, Any]) -> Catalog:
    """Open the catalog of the configured bucket.

    If neither a bucket nor a config file is given, use the bucket of the `moldau up` platform in the current folder.
    """
    settings = running_settings_of(**options)
    platform = platform_use().platform
    if platform is not None and not options["files"] and "moldau.remote.storage.url" not in settings:
        settings = {**platform.remote_settings, **settings}
    return Catalog(settings)


def _topics(catalog: Catalog, name: str | None) -> Iterator[StoredTopic]:
    """Return an iterator over the bucket's topics with this name, or over all topics if `name` is None.

    The manifests are loaded lazily, but a wrong name or URL raises CliError immediately.
    """
    names = catalog.names()
    url = catalog.config.url
    if not names and catalog.owner() is None:
        raise CliError(f"no cluster has written to {url}", hint="check moldau.remote.storage.url", code=Exit.NOT_FOUND)
    if name is not None and name not in names:
        hint = "`moldau remote list` shows its topics. A tenant's topic is stored as TENANT.TOPIC"
        raise CliError(f"{url} has no topic {name}", hint=hint, code=Exit.NOT_FOUND)
    return (stored for topic in (names if name is None else [name]) for stored in catalog.topics(topic))


def _chosen(topics: list[StoredTopic], topic_id: str | None) -> StoredTopic:
    """Return the topic with this id, or the only topic if no id is given. Otherwise raise CliError."""
    matching = [topic for topic in topics if topic_id in (None, topic.id)]
    if len(matching) == 1:
        return matching[0]
    hint = f"choose one with --id=ID: {', '.join(topic.id for topic in topics)}. `moldau remote list` compares them"
    if matching:
        raise CliError("the bucket has several topics with this name", hint=hint, code=Exit.USAGE)
    raise CliError("the bucket has no topic with this name and id", hint=hint if topics else None, code=Exit.NOT_FOUND)


def _from_chosen(histories: list[History], name: str | None) -> list[History]:
    """Return the history named by --history and all later ones.

    A history is a series of abandoned segments, for example from before another cluster took over the bucket. If there
    are several histories, the name is required. For a missing or unknown name, list the histories and raise CliError.
    """
    names = [history.name for history in histories]
    if name in names:
        return histories[names.index(name) :]
    if name is None and len(histories) < 2:
        return histories
    if not histories:
        raise CliError("the topic has no kept records (records dropped by a bucket takeover)", code=Exit.NOT_FOUND)
    rows = [row for history in histories for row in _history_rows(history)]
    for line in table(("history", "partition", "start", "end", "last_upload"), rows):
        message(line)
    hint = "a history is a set of records dropped from the log; choose one with --history NAME (listed oldest first)"
    if name is None:
        raise CliError(
            f"the topic has {len(histories)} kept histories, whose offsets may overlap", hint=hint, code=Exit.USAGE
        )
    raise CliError(printable(f"the topic has no kept history {name}"), hint=hint, code=Exit.NOT_FOUND)


def _history_rows(history: History) -> Iterator[dict[str, Any]]:
    """Yield a row for each partition in a series of abandoned segments, with its offsets and last upload time."""
    for partition in sorted({*history.segments, *history.problems}):
        row: dict[str, Any] = {"history": history.name, "partition": partition}
        if segments := history.segments.get(partition):
            row |= {"start": segments[0].base_offset, "end": segments[-1].end_offset}
            if (uploaded_ms := segments[-1].uploaded_ms) >= 0:
                row["last_upload"] = datetime.fromtimestamp(uploaded_ms / 1000, UTC).isoformat(timespec="seconds")
        yield row


def _owner(catalog: Catalog) -> tuple[str | None, list[str]]:
    """Return the id of the owning cluster, and any errors from reading that id.

    The owner is the cluster that may write to this bucket location.
    """
    try:
        owner = catalog.owner()
    except MoldauError as error:
        return None, [str(error)]
    return None if owner is None else owner.cluster_id, []


def _row(topic: StoredTopic, partition: int) -> dict[str, Any]:
    """Return a partition's table row, with its offset range and size in the bucket."""
    row: dict[str, Any] = dict.fromkeys(_COLUMNS) | {"topic": topic.name, "id": topic.id, "partition": partition}
    if (manifest := topic.manifests.get(partition)) is not None:
        row |= {"start": manifest.start_offset, "end": manifest.end_offset, "segments": len(manifest.segments)}
        row["bytes"] = sum(segment.size for segment in manifest.segments)
    return row


def _warn(text: str) -> None:
    message(f"warning: {printable(text)}")


def _report(problems: list[str]) -> Exit:
    """Print the problems as errors, and return the exit code."""
    for problem in problems:
        message(f"error: {printable(problem)}")
    return Exit.CHECK_FAILED if problems else Exit.OK


def _verify_result(*, has_problems: bool, is_doubtful: bool) -> str:
    """Return the word for a verified partition in the column `result`."""
    if has_problems:
        return "failed"
    return "unknown" if is_doubtful else "ok"
