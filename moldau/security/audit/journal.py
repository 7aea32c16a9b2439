"""The layout of the audit log: hashing, numbering and file rotation, without any I/O.

    audit-00000000000000000001.jsonl        named by the sequence of its first line
    audit-00000000000000048213.jsonl

Each file begins with an event that records the previous hash and how the previous file ended. Every start of the broker
begins a new file, so earlier data is never modified: a line torn by a crash stays as it is.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple

from moldau.security.audit.chain import DIGITS, GENESIS_HASH, chain_event, read
from moldau.security.audit.events import AuditEventType

LINE_MAX = 1 << 20  # the maximum length of a line, in bytes
_NAME = re.compile(r"audit-([0-9]{20})\.jsonl")
CLOSED = f'"type":"moldau.audit.{AuditEventType.CLOSED.value}"'.encode()

Opening = Callable[[Mapping[str, Any]], bytes]  # creates the first event of a file


class AuditFileEnd(NamedTuple):
    """How an audit file ends.

    `torn` counts the bytes after its last complete line, and `closed` says whether the broker shut down cleanly.
    """

    sequence: int = 0
    chain: str = GENESIS_HASH
    torn: int = 0
    closed: bool = True


class AuditWrite(NamedTuple):
    """Lines to write to one file at `position`."""

    name: str
    position: int
    lines: list[bytes]


def file_name(sequence: int) -> str:
    """Return the name of the audit file whose first line has this sequence number."""
    return f"audit-{sequence:0{DIGITS}d}.jsonl"


def first_sequence(name: str) -> int | None:
    """Return the sequence number in an audit file's name, or None for other files."""
    match = _NAME.fullmatch(name)
    return None if match is None else int(match[1])


def end_of(name: str, size: int, tail: bytes) -> AuditFileEnd:
    """Determine an audit file's last sequence number and hash from `tail`, its last LINE_MAX bytes."""
    whole, _, torn = tail.rpartition(b"\n")
    link = read(whole.rpartition(b"\n")[2])
    if link is None:
        # The last line is unreadable, so its sequence number is unknown. Skip one number for each byte of the file,
        # which guarantees that no number is used twice.
        return AuditFileEnd((first_sequence(name) or 1) - 1 + size, GENESIS_HASH, len(torn), False)
    return AuditFileEnd(link.sequence, link.chain, len(torn), CLOSED in link.said)


class AuditJournal:
    """Numbers and hashes events and assigns them to files, continuing the log of the previous run."""

    def __init__(self, before: AuditFileEnd, file_bytes_max: int, opening: Opening) -> None:
        self._file_bytes_max = file_bytes_max
        self._opening = opening
        self._name = ""
        self._position = 0
        self._before = before
        self.sequence = before.sequence
        self.chain = before.chain

    def write(self, events: Sequence[bytes]) -> list[AuditWrite]:
        """Add the events to the hash chain, and return the file writes for their lines."""
        writes: list[AuditWrite] = []
        for event in events:
            if not self._name or self._position >= self._file_bytes_max:
                self._begin(writes)
            self._add(writes, event)
        return writes

    def _begin(self, writes: list[AuditWrite]) -> None:
        """Start a new file with an opening event that records how the previous file ended."""
        before = self._before if not self._name else AuditFileEnd(self.sequence, self.chain)
        self._name = file_name(self.sequence + 1)
        self._position = 0
        fields = {"previous": before.chain, "torn_bytes": before.torn, "closed": before.closed}
        writes.append(AuditWrite(self._name, 0, []))
        self._add(writes, self._opening(fields))

    def _add(self, writes: list[AuditWrite], event: bytes) -> None:
        """Give an event the next sequence number and its hash, and append its line to the last write."""
        if not writes:
            writes.append(AuditWrite(self._name, self._position, []))
        self.sequence += 1
        line, self.chain = chain_event(event, self.sequence, self.chain)
        writes[-1].lines.append(line)
        self._position += len(line)
