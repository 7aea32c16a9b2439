"""`moldau audit`: verify that an audit log was not modified."""

from __future__ import annotations

import sys
from collections.abc import Iterable, Iterator
from contextlib import ExitStack
from pathlib import Path

import click

from moldau.cli.common.errors import CliError, Exit
from moldau.cli.common.options import output_option
from moldau.cli.common.output import emit_object
from moldau.security.audit.journal import first_sequence
from moldau.security.audit.verification import KnownAuditLine, verify

HASH_DIGITS = 64


@click.group()
def audit() -> None:
    """Verify an audit log."""


class AuditHeadParam(click.ParamType):
    """SEQUENCE:HASH on the command line."""

    name = "SEQUENCE:HASH"

    def convert(self, value: object, param: click.Parameter | None, ctx: click.Context | None) -> KnownAuditLine:
        if isinstance(value, KnownAuditLine):
            return value
        sequence, _, chain = str(value).partition(":")
        if not sequence.isdigit() or len(chain) != HASH_DIGITS:
            self.fail(f"{value} is not SEQUENCE:HASH", param, ctx)
        return KnownAuditLine(int(sequence), chain)


@audit.command("verify")
@click.argument("paths", metavar="DIRECTORY|FILE...", nargs=-1, required=True, type=click.Path(allow_dash=True))
@click.option(
    "--expect", type=AuditHeadParam(), help="An entry that must be present, such as the last one of an earlier run."
)
@output_option
def verify_log(paths: tuple[str, ...], expect: KnownAuditLine | None, output: str) -> int:
    """Verify the hash chain of an audit log.

    Exits with 6 if the log was modified. A truncated log only looks like one that was not closed: to detect truncation,
    store the last hash elsewhere and pass it to --expect. Use - to read the output of `moldau consume` on the audit
    topic from standard input.
    """
    with ExitStack() as stack:
        verdict = verify(_files(paths, stack), expect)
    head = f"{verdict.last.sequence}:{verdict.last.chain}"
    row = {
        "intact": not verdict.problems,
        "lines": verdict.lines,
        "first": verdict.first,
        "head": head,
        "problems": verdict.problems,
        "remarks": verdict.remarks,
    }

    def words() -> Iterator[str]:
        yield from (f"WRONG: {problem}" for problem in verdict.problems)
        yield from (f"note: {remark}" for remark in verdict.remarks)
        what = "damaged or changed" if verdict.problems else "as they were written"
        yield f"{verdict.lines} lines from {verdict.first} on, {what}; the last one is {head}"

    emit_object(output, row, words)
    return Exit.CHECK_FAILED if verdict.problems else Exit.OK


def _files(paths: tuple[str, ...], stack: ExitStack) -> Iterator[tuple[str, Iterable[bytes]]]:
    """The name and lines of each file. The files of a directory come in sequence order."""
    for given in paths:
        path = Path(given)
        if given == "-":
            yield "-", sys.stdin.buffer
            continue
        names = sorted(each for each in path.iterdir() if first_sequence(each.name)) if path.is_dir() else [path]
        if not names:
            raise CliError(f"{given} contains no audit log", code=Exit.NOT_FOUND)
        for each in names:
            yield each.name, stack.enter_context(each.open("rb"))
