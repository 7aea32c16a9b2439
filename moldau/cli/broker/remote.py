"""`moldau remote`: list, verify and restore what tiered storage keeps in a bucket."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import click

from moldau.cli.broker.remote_restore import restore_topic
from moldau.cli.broker.storage import running_settings_of, settings_options
from moldau.cli.common.errors import CliError, Exit
from moldau.cli.common.options import KEY_VALUE, NumberRange, connection_options_without_x, output_option
from moldau.cli.common.output import emit_rows, message, printable
from moldau.client.config import Connection
from moldau.core.base.errors import MoldauError, some_of
from moldau.core.offline.remote.catalog import Catalog, StoredTopic, key_names
from moldau.core.offline.remote.restore_plan import FIXED_CONFIGS
from moldau.core.offline.remote.verification import damaged_objects

_COLUMNS = ("topic", "id", "partition", "start", "end", "segments", "bytes")


@click.group()
def remote() -> None:
    """List, verify and restore the topics in remote storage.

    These commands read the bucket directly, with a broker's settings (-c, -X and MOLDAU_... variables). They never
    write to it.
    """


@remote.command("list")
@click.argument("topic", required=False)
@settings_options
@output_option
def list_partitions(output: str, topic: str | None, **given: Any) -> int:
    """List the partitions in the bucket, or those of TOPIC.

    KEYS are the names of the encryption keys that a partition needs, and PLAIN counts its segments that are not
    encrypted. KEPT counts the segments that were abandoned after a takeover or the loss of a manifest: they are not
    part of the log, and stay until the topic is deleted. Exits with 6 if a manifest is missing or damaged.

    \b
    Example:
      moldau remote list -c /etc/moldau/moldau.toml
    """
    catalog = Catalog(running_settings_of(**given))
    topics = _topics(catalog, topic)
    cluster_id, problems = _owner(catalog)
    rows = []
    for stored in topics:
        problems += stored.problems.values()
        for partition in range(stored.partitions):
            manifest = stored.manifests.get(partition)
            keys, kept = (None, None) if manifest is None else (key_names(manifest), len(manifest.kept))
            details = {"keys": keys, "kept": kept, "cluster_id": cluster_id, "problem": stored.problems.get(partition)}
            plain = None if manifest is None else sum(not segment.key for segment in manifest.segments)
            rows.append(_row(stored, partition) | details | {"plain": plain})
    message(printable(f"{catalog.config.url} belongs to cluster {cluster_id or '(unknown)'}"))
    emit_rows(output, (*_COLUMNS, "keys", "plain", "kept"), rows)
    return _report(problems)


@remote.command()
@click.argument("topic", required=False)
@settings_options
@output_option
def verify(output: str, topic: str | None, **given: Any) -> int:
    """Download and check every object, or those of TOPIC.

    It checks that each object of a manifest exists, can be decrypted, and matches its checksum. Exits with 6 if one
    does not. The cluster may be running. The store may charge for the downloads.

    \b
    Example:
      moldau remote verify logs -c /etc/moldau/moldau.toml
    """
    catalog = Catalog(running_settings_of(**given))
    topics = _topics(catalog, topic)
    code = _report(_owner(catalog)[1])
    rows = []
    for stored in topics:
        for partition in range(stored.partitions):
            if (manifest := stored.manifests.get(partition)) is None:
                problems = [stored.problems[partition]]
            else:
                problems = damaged_objects(catalog, stored.path(partition), manifest)
            code = _report(problems) or code  # at once, because the rest may take hours
            rows.append(_row(stored, partition) | {"result": "failed" if problems else "ok", "problems": problems})
    emit_rows(output, (*_COLUMNS, "result"), rows)
    if code:
        message("hint: check the keys, or restore these objects from the bucket's earlier versions or from a copy")
    return code


@remote.command()
@click.argument("topic")
@click.option("--id", "topic_id", metavar="ID", help="The topic's id, if the bucket has several with this name.")
@click.option(
    "-r",
    "--replication-factor",
    type=click.IntRange(1, 10_000),
    help="The number of replicas.  [default: the broker's]",
)
@click.option(
    "--set",
    "configs",
    type=KEY_VALUE,
    multiple=True,
    metavar="KEY=VALUE",
    help="Replace a topic config; may be repeated.",
)
@click.option(
    "--wait",
    "wait_s",
    type=NumberRange(0, 86_400),
    default=120,
    show_default=True,
    metavar="SECONDS",
    help="How long to wait for the leaders.",
)
@click.option("-y", "--yes", is_flag=True, help="Do not ask before restoring records that would expire at once.")
@settings_options
@connection_options_without_x
@output_option
def restore(
    connection: Connection,
    output: str,
    topic: str,
    topic_id: str | None,
    replication_factor: int | None,
    configs: tuple[tuple[str, str], ...],
    wait_s: float,
    yes: bool,
    **given: Any,
) -> int:
    """Create TOPIC in a running cluster from the bucket alone.

    The topic gets the partitions, configs and offsets that the bucket has. Nothing is copied, so the cluster's brokers
    must use this bucket. Records that were never uploaded and the offsets of consumer groups are not restored. For a
    tenant's topic, create the tenant first, and restore TENANT.TOPIC with an operator's login.

    A new cluster only reads the bucket until it takes the prefix over; this command prints how. After that, retention
    and the deletion of the topic delete its objects. If the command is interrupted, repeat it.

    \b
    Example:
      moldau remote restore logs -r 3 -c /etc/moldau/moldau.toml -b localhost:9092
    """
    if fixed := [name for name, _ in configs if name in FIXED_CONFIGS]:
        raise CliError(f"--set cannot change {fixed[0]}: the restore sets it", code=Exit.USAGE)
    catalog = Catalog(running_settings_of(**given))
    stored = _chosen(list(_topics(catalog, topic)), topic_id)
    if stored.problems:
        raise CliError(
            printable(f"topic {topic} cannot be restored: {some_of(list(stored.problems.values()))}"),
            hint="restore the manifests from the bucket's earlier versions or from a copy. Nothing was changed",
        )
    return restore_topic(
        connection, catalog, stored, replication_factor or -1, dict(configs), wait_s=wait_s, yes=yes, output=output
    )


def _topics(catalog: Catalog, name: str | None) -> Iterator[StoredTopic]:
    """Manifests are loaded topic by topic. Raises CliError at once if the name or the URL is wrong."""
    names, url = catalog.names(), catalog.config.url
    if not names and catalog.owner() is None:
        raise CliError(f"no cluster has written to {url}", hint="check moldau.remote.storage.url", code=Exit.NOT_FOUND)
    if name is not None and name not in names:
        hint = "`moldau remote list` shows its topics. A tenant's topic is stored as TENANT.TOPIC"
        raise CliError(f"{url} has no topic {name}", hint=hint, code=Exit.NOT_FOUND)
    return (stored for each in (names if name is None else [name]) for stored in catalog.topics(each))


def _chosen(topics: list[StoredTopic], topic_id: str | None) -> StoredTopic:
    matching = [topic for topic in topics if topic_id in (None, topic.id)]
    if len(matching) == 1:
        return matching[0]
    hint = f"choose one with --id=ID: {', '.join(topic.id for topic in topics)}. `moldau remote list` compares them"
    if matching:
        raise CliError("the bucket has several topics with this name", hint=hint, code=Exit.USAGE)
    raise CliError("the bucket has no topic with this name and id", hint=hint if topics else None, code=Exit.NOT_FOUND)


def _owner(catalog: Catalog) -> tuple[str | None, list[str]]:
    """The id of the owning cluster, and the problem if its file cannot be read."""
    try:
        owner = catalog.owner()
    except MoldauError as error:
        return None, [str(error)]
    return None if owner is None else owner.cluster_id, []


def _row(topic: StoredTopic, partition: int) -> dict[str, Any]:
    row: dict[str, Any] = dict.fromkeys(_COLUMNS) | {"topic": topic.name, "id": topic.id, "partition": partition}
    if (manifest := topic.manifests.get(partition)) is not None:
        row |= {"start": manifest.start_offset, "end": manifest.end_offset, "segments": len(manifest.segments)}
        row["bytes"] = sum(segment.size for segment in manifest.segments)
    return row


def _report(problems: list[str]) -> Exit:
    for problem in problems:
        message(f"error: {printable(problem)}")
    return Exit.CHECK_FAILED if problems else Exit.OK
