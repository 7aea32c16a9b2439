"""`moldau log`: dump, verify and repair the files of a log directory, without a broker."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterable
from typing import Any

import click
import msgspec

from moldau.cli.common.errors import CliError, Exit
from moldau.cli.common.options import output_option
from moldau.cli.common.output import confirm, emit_pages, emit_rows, message
from moldau.cli.records.formatters import as_json
from moldau.core.base.errors import some_of
from moldau.core.base.files import OsFiles
from moldau.core.offline import verify_repair
from moldau.core.offline.dump import dump_file
from moldau.core.offline.topic_layout import TopicLayout
from moldau.core.offline.topic_reader import (
    OfflineMessage,
    missing_partitions,
    remote_offsets,
    stored_layout,
    topic_records,
)
from moldau.core.protocol.event_records import EXPECT_HEADER

_LISTED_MAX = 20


@click.group()
def log() -> None:
    """Dump, verify and repair log segments, without a running broker."""


@log.command()
@click.argument("paths", metavar="FILE...", nargs=-1, required=True, type=click.Path(exists=True, dir_okay=False))
@click.option("-r", "--records", is_flag=True, help="Show each record, not only batches.")
@output_option
def dump(output: str, paths: tuple[str, ...], records: bool) -> None:
    """Show the contents of log files, also Apache Kafka's.

    FILE is a segment (.log), an index, a producer snapshot or a checkpoint. Records of __cluster_metadata and
    __consumer_offsets are decoded.

    \b
    Example:
      moldau log dump data/__cluster_metadata-0/*.log
    """
    for path in paths:
        contents = dump_file(path, records=records, complain=message)
        if len(paths) > 1 and output == "table":
            message(path)
        emit_pages(output, contents.columns, contents.rows)


@log.command()
@click.argument("topic")
@click.argument("paths", metavar="DIRECTORY...", nargs=-1, required=True, type=click.Path(exists=True, file_okay=False))
@click.option("--as-new", is_flag=True, help="Let `produce` choose partitions by key, and set new timestamps.")
@click.option("--local-only", is_flag=True, help="Accept that the remote records of a tiered topic are left out.")
def records(topic: str, paths: tuple[str, ...], as_new: bool, local_only: bool) -> int:
    """Print a topic's records from data directories or backups.

    Prints the committed records as `consume --output ndjson` does, with a field `restore` that makes `produce` keep
    their partitions and timestamps. For a cluster, give the directories of all nodes: the newest copy of each
    partition is used. Exits with 6 if records are missing because of damage; in a pipeline, use `set -o pipefail`. A
    warning lists partitions stored on other nodes. Unpack backup archives first.

    The command stops if older records are only in remote storage: use `moldau remote records`.

    \b
    Example: recover a deleted topic
      moldau log records orders /backup/monday | moldau produce orders -i ndjson
    """
    layout = stored_layout(topic, paths)
    if remote := remote_offsets(topic, paths, layout):
        ranges = [f"{offsets[0]} to {offsets[-1]} of partition {partition}" for partition, offsets in remote.items()]
        text = f"topic {topic} is tiered, and these offsets are only in remote storage: {some_of(ranges)}"
        if not local_only:
            hint = f"`moldau remote restore {topic}` restores the remote records; --local-only prints the local records"
            raise CliError(text, hint=hint)
        message(f"warning: {text}")
    if missing := missing_partitions(topic, paths, layout.partitions):
        listed = ", ".join(map(str, missing[:_LISTED_MAX])) + (", ..." if len(missing) > _LISTED_MAX else "")
        message(
            f"warning: {len(missing)} of the {layout.partitions} partitions of {topic} are not in these directories "
            f"({listed}). Any records in them are missing: give all log directories of all nodes"
        )
    problems: list[str] = []

    def complain(problem: str) -> None:
        problems.append(problem)
        message(problem)

    print_stored_records(topic_records(topic, paths, complain), None if as_new else layout)
    if problems:
        message(
            f"error: records of {topic} are missing because of damage; try another backup or another replica's "
            "directory"
        )
    return Exit.CHECK_FAILED if problems else Exit.OK


def print_stored_records(batches: Iterable[list[OfflineMessage]], layout: TopicLayout | None) -> None:
    """Print records as lines for `produce -i ndjson`.

    With a layout, each line gets a field `restore`, which makes `produce` keep the partition and the timestamp.
    """
    restore = None if layout is None else layout._asdict()
    for batch in batches:
        lines = []
        for record in map(as_json, batch):
            # Drop the event store's expected-version header. It is valid only in the record's original batch, and
            # `produce` will group the records into different batches.
            record["headers"] = [header for header in record["headers"] if header["key"] != EXPECT_HEADER.decode()]
            lines.append(msgspec.json.encode(record if restore is None else {**record, "restore": restore}) + b"\n")
            restore = restore and {"partitions": restore["partitions"]}  # only the first line needs the topic configs
        sys.stdout.buffer.writelines(lines)
        sys.stdout.buffer.flush()


@log.command()
@click.argument("paths", metavar="DIRECTORY...", nargs=-1, required=True, type=click.Path(exists=True, file_okay=False))
@output_option
def verify(output: str, paths: tuple[str, ...]) -> int:
    """Verify every record batch and index in DIRECTORY.

    DIRECTORY is a log directory or a partition's directory. Exits with 6 if anything is damaged. If the broker is
    running, its newest, partly written batches may be reported as incomplete.

    \b
    Example:
      moldau log verify data
    """
    reports = _verified(paths, OsFiles())
    emit_rows(output, _CHECKED_COLUMNS, [_checked_row(report) for report in reports])
    for report in reports:
        for problem in report.problems:
            message(f"{problem.path}: {problem.what}")
    return Exit.CHECK_FAILED if any(report.problems for report in reports) else Exit.OK


@log.command()
@click.argument("paths", metavar="DIRECTORY...", nargs=-1, required=True, type=click.Path(exists=True, file_okay=False))
@click.option("--dry-run", is_flag=True, help="Show the repairs and change nothing.")
@click.option("-y", "--yes", is_flag=True, help="Do not ask for confirmation.")
@output_option
def repair(output: str, paths: tuple[str, ...], dry_run: bool, yes: bool) -> None:
    """Repair the damage that `verify` finds.

    Truncates the log after the last intact batch and rebuilds its indexes. All records after the damage are lost to
    consumers; later segments are renamed to *.damaged. Use this command for damaged closed segments: a broker repairs
    an incomplete tail and indexes by itself at startup.

    The command also losslessly rebuilds a damaged or missing .txnindex; until then, read_committed consumers get
    CORRUPT_MESSAGE. If the partition has another in-sync replica, a damaged replica repairs itself. Even then, the
    first consumer to read the damaged data can get the error, and must be restarted.
    """
    files = OsFiles()
    broken = [report for report in _verified(paths, files) if report.problems]
    # Lock each log directory only once: a second attempt would conflict with our own lock.
    for path in {os.path.dirname(os.path.abspath(report.path)): report.path for report in broken}.values():
        verify_repair.lock_log_directory(path, files)
    for report in broken:
        for problem in report.problems:
            message(f"{problem.path}: {problem.what}: {problem.repair or 'left alone'}")
    if broken and not dry_run:
        confirm(f"Repair {len(broken)} partitions?", yes=yes)
        for report in broken:
            verify_repair.repair_partition(report, files)
    emit_rows(output, _CHECKED_COLUMNS, [_checked_row(report) for report in broken])
    if dry_run:
        message("nothing was changed")


_CHECKED_COLUMNS = ("partition", "segments", "batches", "records", "bytes", "start", "end", "problems")


def _verified(paths: Iterable[str], files: OsFiles) -> list[verify_repair.PartitionReport]:
    """Verify all partitions in these directories."""
    partitions = (partition for path in paths for partition in verify_repair.partitions_below(path))
    return [verify_repair.verify_partition(partition, files) for partition in partitions]


def _checked_row(report: verify_repair.PartitionReport) -> dict[str, Any]:
    """Return the output row for a partition whose log files were verified."""
    return {
        "partition": os.path.basename(report.path),
        "path": report.path,
        "segments": len(report.segments),
        "batches": report.batches,
        "records": report.records,
        "bytes": report.bytes,
        "start": report.start,
        "end": report.end,
        "problems": len(report.problems),
    }
