"""The `moldau` command: its tree, and the one place where errors become words and exit codes.

A subcommand's module is imported only when that subcommand runs, so this file knows them by name and by
the one line `--help` shows. Keep it so: `moldau version` and `moldau --help` have 250 ms in all.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Sequence
from importlib import import_module

import click

from moldau.cli.errors import CliError, Exit, describe
from moldau.cli.invocation import as_typed

# A variable: not empty, it has a bug's traceback shown.
TRACEBACK = "MOLDAU_TRACEBACK"

# name -> (module, attribute, what --help says)
COMMANDS = {
    "serve": ("moldau.cli.serve", "serve", "Run a broker."),
    "quickstart": ("moldau.cli.quickstart", "quickstart", "See it work: this machine's log files through a broker."),
    "topic": ("moldau.cli.topics", "topic", "List, create, describe, change and delete topics."),
    "produce": ("moldau.cli.records", "produce", "Write lines from standard input to a topic."),
    "consume": ("moldau.cli.records", "consume", "Read records from a topic."),
    "group": ("moldau.cli.groups", "group", "List, describe, reset and delete consumer groups."),
    "connect": ("moldau.cli.connect", "connect", "Run connectors: data into topics and out of them."),
    "console": ("moldau.cli.console", "console", "Show clusters in a browser."),
    "registry": ("moldau.cli.registry", "registry", "Serve the schema registry."),
    "schema": ("moldau.cli.schema", "schema", "List, register, check, compare and delete schemas."),
    "streams": ("moldau.cli.streams", "streams", "Run, describe and reset stream programs."),
    "user": ("moldau.cli.user", "user", "List, create and delete SCRAM users, and their delegation tokens."),
    "eventstore": ("moldau.cli.eventstore", "eventstore", "Create, read and write event stores, and keep their views."),
    "txn": ("moldau.cli.txn", "txn", "List, describe and abort transactions."),
    "quota": ("moldau.cli.quota", "quota", "List, set and delete quotas of clients."),
    "acl": ("moldau.cli.acl", "acl", "List, create, delete, explain and keep access control entries."),
    "audit": ("moldau.cli.audit", "audit", "Check an audit log."),
    "cert": ("moldau.cli.cert", "cert", "Make certificates for development and small sites."),
    "cluster": ("moldau.cli.cluster", "cluster", "Brokers, health, quorum, settings, features and elections."),
    "reassign": ("moldau.cli.reassign", "reassign_group", "Move partitions between brokers."),
    "log": ("moldau.cli.logs", "log", "Show, check and mend the files of a log directory."),
    "storage": ("moldau.cli.storage", "storage", "Show and format data directories."),
    "apply": ("moldau.cli.apply", "apply", "Make a cluster as files describe it."),
    "diff": ("moldau.cli.apply", "diff", "Show how a cluster differs from what files describe."),
    "export": ("moldau.cli.apply", "export", "Write a cluster's topics, users, ACLs and quotas as a file."),
    "backup": ("moldau.cli.backup", "backup", "Save a node's data as it is at one instant, while the broker runs."),
    "restore": ("moldau.cli.backup", "restore", "Put a backup into empty data directories."),
    "bench": ("moldau.cli.bench", "bench", "Measure a cluster."),
    "profile": ("moldau.cli.profile", "profile", "Keep names for clusters."),
    "completion": ("moldau.cli.completion", "completion", "Print what makes a shell complete commands."),
    "check": ("moldau.cli.check", "check", "Ask a broker whether it is ready (for health checks)."),
    "config": ("moldau.cli.config", "config", "Show, check and translate a broker's settings."),
    "debug": ("moldau.cli.debug", "debug", "Collect what helps to find the cause of a problem."),
    "doctor": ("moldau.cli.doctor", "doctor", "Find out what is wrong with this machine or a cluster."),
    "version": ("moldau.cli.version", "version", "Say which Moldau this is."),
}


class LazyGroup(click.Group):
    """A group that imports a subcommand when it is used."""

    def list_commands(self, ctx: click.Context) -> list[str]:  # noqa: ARG002
        return list(COMMANDS)

    def get_command(self, ctx: click.Context, name: str) -> click.Command | None:  # noqa: ARG002
        if name not in COMMANDS:
            return None
        module, attribute, _ = COMMANDS[name]
        command: click.Command = getattr(import_module(module), attribute)
        return command

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:  # noqa: ARG002
        with formatter.section("Commands"):
            formatter.write_dl([(name, text) for name, (_, _, text) in COMMANDS.items()])


def _print_version(ctx: click.Context, _parameter: click.Parameter, value: bool) -> None:
    if value and not ctx.resilient_parsing:
        from moldau import __version__

        click.echo(f"moldau {__version__}")
        ctx.exit()


@click.group(cls=LazyGroup, context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 110})
@click.option(
    "--version", is_flag=True, is_eager=True, expose_value=False, callback=_print_version, help="Show the version."
)
def cli() -> None:
    """Moldau, a streaming platform that speaks the Apache Kafka protocol.

    The commands work with any Kafka; -b HOST:PORT or MOLDAU_BOOTSTRAP says which (default localhost:9092).
    """


def run(arguments: Sequence[str]) -> int:
    """Run one command line; the exit code."""
    try:
        returned = cli.main(list(arguments), prog_name="moldau", standalone_mode=False)
        return returned if isinstance(returned, int) else Exit.OK
    except click.exceptions.NoArgsIsHelpError as error:
        error.show()
        return Exit.USAGE
    except click.ClickException as error:
        error.show()
        return Exit.USAGE
    except (click.Abort, KeyboardInterrupt) as error:
        if error.__cause__ is None:  # else click has ended the line with ^C
            click.echo("", err=True)
        return Exit.INTERRUPTED
    except Exception as error:  # noqa: BLE001 - nobody is to see a traceback
        known = describe(error)
        if known is None:
            known = _bug(error, to_log=list(arguments[:1]) == ["serve"])
        click.echo(f"error: {known.message}", err=True)
        if known.hint:
            click.echo(f"hint: {as_typed(known.hint)}", err=True)
        return known.code


def _bug(error: Exception, *, to_log: bool) -> CliError:
    """What nobody using the command can put right: one line for them, and where it was for who mends it.

    `to_log`: standard error is a broker's log, in which the whole traceback belongs.
    """
    import traceback

    if to_log or os.environ.get(TRACEBACK):
        traceback.print_exception(error)
    ours = [frame for frame in traceback.extract_tb(error.__traceback__) if f"{os.sep}moldau{os.sep}" in frame.filename]
    place = f" ({ours[-1].filename.rpartition(f'{os.sep}moldau{os.sep}')[2]}:{ours[-1].lineno})" if ours else ""
    return CliError(
        f"this is a bug in moldau: {type(error).__name__}: {error}{place}",
        hint=f"please report it with the command; {TRACEBACK}=1 shows more",
    )


def main() -> None:
    """The process's own command line. Streams that were closed for it (`<&-`) are empty ones."""
    for name, mode in (("stdin", "r"), ("stdout", "w"), ("stderr", "w")):
        if getattr(sys, name) is None:
            setattr(sys, name, open(os.devnull, mode))  # noqa: SIM115 - for as long as the process lives
    sys.exit(run(sys.argv[1:]))
