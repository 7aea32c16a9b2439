"""Verifies an audit log: every line against its hash, and every file against the previous one.

It detects changed, removed, added and moved lines, and files that are missing from the middle of the log. Lines that
were cut off the end of a file are detected only if a later file exists, or if the caller knows the last hash. Otherwise
the log just looks as if its broker had not shut down cleanly.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from typing import NamedTuple

from moldau.security.audit.chain import GENESIS_HASH, AuditLine, read
from moldau.security.audit.events import AuditEventType
from moldau.security.audit.journal import CLOSED, AuditFileEnd

OPENED = f'"type":"moldau.audit.{AuditEventType.OPENED.value}"'.encode()


class KnownAuditLine(NamedTuple):
    sequence: int
    chain: str


@dataclass(slots=True)
class AuditVerification:
    """The result of verifying an audit log. `problems` indicate tampering or damage; `remarks` do not."""

    lines: int = 0
    first: int = 0
    last: AuditFileEnd = field(default_factory=AuditFileEnd)
    problems: list[str] = field(default_factory=list)
    remarks: list[str] = field(default_factory=list)


def verify(files: Iterable[tuple[str, Iterable[bytes]]], known: KnownAuditLine | None = None) -> AuditVerification:
    """Verify the hash chain of an audit log.

    `files` yields each file's name and lines, oldest file first. The lines include their newlines. `known` is a line
    that the log must contain.
    """
    verdict = AuditVerification()
    found_known = known is None
    previous: AuditLine | None = None
    torn = 0
    for name, lines in files:
        first = True
        for number, line in enumerate(lines, 1):
            where = f"{name}:{number}"
            if not line.endswith(b"\n"):
                torn = len(line)
                continue
            link = read(line[:-1])
            if link is None:
                verdict.problems.append(f"{where} is not an audit log line")
                continue
            verdict.problems += [f"{where} {problem}" for problem in _problems(link, previous, torn, first)]
            if first:
                verdict.remarks += [f"{where} {remark}" for remark in _remarks(link, previous)]
            verdict.first = verdict.first or link.sequence
            verdict.lines += 1
            found_known = found_known or (link.sequence, link.chain) == known
            previous = link
            torn = 0
            first = False
    if previous is not None:
        verdict.last = AuditFileEnd(previous.sequence, previous.chain, torn, CLOSED in previous.said)
        if not verdict.last.closed:
            verdict.remarks.append("the log is not closed: it was truncated, or its broker is running or was killed")
    if torn:
        verdict.remarks.append(f"the last line is half written ({torn} bytes), probably because of a crash")
    if known is not None and not found_known:
        verdict.problems.append(f"line {known.sequence} with the hash {known.chain} is missing: the log was truncated")
    return verdict


def _problems(link: AuditLine, previous: AuditLine | None, torn: int, first: bool) -> Iterator[str]:
    """Yield a message for each way in which the line `link` fails to continue the hash chain after `previous`.

    `torn` is the size of any half-written line just before `link`. `first` is true for the first line of a file.
    """
    opening = _opening(link) if first else None
    if first and opening is None:
        yield "is not the opening event of a file: lines before it are missing"
    if previous is None:
        if opening is not None and not link.holds(opening.chain):
            yield "was changed"
        return
    if opening is not None and opening.chain == GENESIS_HASH:
        yield "starts a new chain: its broker could not read the damaged end of the previous file"
    elif link.sequence > previous.sequence + 1:
        yield f"comes after line {previous.sequence}: {link.sequence - previous.sequence - 1} lines are missing"
    elif link.sequence <= previous.sequence:
        yield f"is line {link.sequence}, after line {previous.sequence}: it was moved or added"
    elif not link.holds(previous.chain):
        yield "was changed, or the line before it was changed"
    if opening is not None and opening.torn != torn:
        yield f"says that {opening.torn} bytes of a half written line precede it; there are {torn}"


def _remarks(link: AuditLine, previous: AuditLine | None) -> Iterator[str]:
    """Yield remarks about a file's first line: that older files are absent, or that a shutdown was unclean."""
    opening = _opening(link)
    if opening is None:
        return
    if previous is None and link.sequence > 1:
        yield f"is line {link.sequence}: older files are not here"
    if previous is not None and not opening.closed:
        yield f"follows an unclean shutdown, or lines after {previous.sequence} were truncated"


def _opening(link: AuditLine) -> AuditFileEnd | None:
    """Read how the previous audit file ended, from a file's opening event. Return None for any other line."""
    if OPENED not in link.said:
        return None
    data = json.loads(link.said + b"}")["data"]
    return AuditFileEnd(0, data["previous"], data["torn_bytes"], data["closed"])
