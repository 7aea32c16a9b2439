"""`moldau group retry`: reads a share group's dead letters, and queues the failed jobs again."""

from __future__ import annotations

from contextlib import closing, suppress

import click

from moldau.cli.common.errors import CliError, Exit
from moldau.cli.common.options import connection_options, output_option
from moldau.cli.common.output import emit_rows, message
from moldau.client.admin.admin_client import Admin
from moldau.client.admin.tenants import TenantsUnsupported, list_tenants
from moldau.client.config import Connection
from moldau.client.groups.dead_letter_retry import DeadLetterRetry, RetryResult
from moldau.client.groups.group_configs import DEAD_LETTER_TOPIC
from moldau.core.base.errors import KafkaError
from moldau.core.base.quantities import count_text
from moldau.security.tenants.tenant import NAME_SEPARATOR


@click.command()
@click.argument("name")
@click.option(
    "--from", "topic", metavar="TOPIC", help="The dead-letter topic.  [default: the one in the group's config]"
)
@click.option("--overwrite", is_flag=True, help="Also write to compacted topics, where a job replaces newer values.")
@click.option("--dry-run", is_flag=True, help="Show what would be queued and change nothing.")
@connection_options
@output_option
def retry(connection: Connection, output: str, name: str, topic: str | None, overwrite: bool, dry_run: bool) -> None:
    """Queue a share group's failed jobs again, from its dead-letter topic.

    Each job is appended to its original topic and partition, with its original headers. So every other group that reads
    this topic gets the job again too. Dead letters of other groups are skipped.

    If a dead letter has no copy of its job, the original record is read, and must match the dead letter's checksum. A
    job of an aborted transaction is never queued. If a job cannot be recovered, or dead letters were deleted since the
    last run, the command reports that once and exits with 1.

    The command stops at a job that cannot be written even with compression, or whose transaction is still open. The
    next run continues there. Without --overwrite, the command also stops at a job of a compacted topic. Such a job
    would replace any newer value or tombstone of its key.

    The consumer group NAME-moldau-retry stores the progress after the jobs are written. A job can be queued twice after
    a crash, by two runs at once, or if that group's offsets have expired. The command needs READ on that group and on
    the dead-letter topic, and READ and WRITE on the jobs' topics. Jobs with a key also need DESCRIBE_CONFIGS on their
    topic. Without --from, you need DESCRIBE_CONFIGS on the share group.

    \b
    Example:
      moldau group retry mailers --dry-run
    """
    prefix = _tenant_prefix(connection, name)
    topic = topic or prefix + _dead_letter_topic(connection, name)
    results: list[RetryResult] = []
    retrier = DeadLetterRetry(connection, name, prefix, _warn, dry_run=dry_run, overwrite=overwrite)
    try:
        with retrier, closing(retrier.run(topic)) as run:
            for result in run:
                results.append(result)
                if result.problem:
                    _warn(f"the job of {result.letter} cannot be recovered: {result.problem}")
    finally:
        lost = sum(bool(result.problem) for result in results)
        if queued := len(results) - lost:
            verb = "would queue" if dry_run else "queued"
            message(f"{verb} {count_text(queued, 'job')} again; other groups that read a job's topic also receive it")
    if retrier.skipped:
        message(f"skipped {count_text(retrier.skipped, 'record')} that did not come from group {name}")
    rows = [{"dead_letter": row.letter, "source": row.source, "problem": row.problem or None} for row in results]
    emit_rows(output, ("dead_letter", "source", "problem"), rows)
    if lost:
        raise CliError(
            f"{count_text(lost, 'job')} cannot be recovered",
            hint=f"`moldau consume {topic} --exit --output ndjson` shows their dead letters; if you still need a job, "
            "produce it again",
        )
    if retrier.missed:
        raise CliError(
            f"up to {retrier.missed} dead letters were deleted before they were retried",
            hint=f"the jobs may still be in their original topics; retry more often, or raise the retention of {topic}",
        )
    if not results:
        message(f"{topic} has no new dead letters of group {name}")


def _warn(text: str) -> None:
    message(f"warning: {text}")


def _dead_letter_topic(connection: Connection, group: str) -> str:
    if topic := Admin(connection).group_configs(group).get(DEAD_LETTER_TOPIC, "").strip():
        return topic
    raise CliError(f"group {group} has no dead-letter topic", code=Exit.NOT_FOUND, hint="pass --from TOPIC")


def _tenant_prefix(connection: Connection, group: str) -> str:
    """Return the name prefix of the group's tenant, or "" if the group has no tenant.

    Only operators see such prefixes. A tenant's users see their names without a prefix.
    """
    owner, separator, _ = group.partition(NAME_SEPARATOR)
    if separator and not connection.tenant:
        with suppress(TenantsUnsupported, KafkaError):  # only operators may list tenants; other users need no prefix
            if any(tenant.name == owner for tenant in list_tenants(connection)):
                return owner + separator
    return ""
