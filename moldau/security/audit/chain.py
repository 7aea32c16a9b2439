"""Links the lines of the audit log into a hash chain, which continues across files and restarts.

    {"specversion":"1.0", ... ,"sequence":"00000000000000000042","chain":"SHA-256 in hex"}

    chain = SHA-256(chain of the previous line + this line up to the comma before "chain")

Changing, removing, adding or moving a line breaks the chain. The chain stays valid if someone also rewrites all later
lines, or cuts off the end of the log. To detect that, keep a recent hash somewhere else.
"""

from __future__ import annotations

import hashlib
import re
from typing import NamedTuple

GENESIS_HASH = "0" * 64  # the hash before the very first line
DIGITS = 20

_LINE = re.compile(rb'(?P<said>\{.*,"sequence":"(?P<sequence>[0-9]{20})"),"chain":"(?P<chain>[0-9a-f]{64})"\}')


class AuditLine(NamedTuple):
    """A parsed line of the audit log. The field `said` holds the bytes that the hash covers."""

    sequence: int
    said: bytes
    chain: str

    def holds(self, previous: str) -> bool:
        """Return whether this line is intact and follows the line with the hash `previous`."""
        return _hash(previous, self.said) == self.chain


def chain_event(event: bytes, sequence: int, previous: str) -> tuple[bytes, str]:
    """Add the sequence number and the chain hash to a JSON event. Return the resulting line and its hash."""
    covered = b'%b,"sequence":"%0*d"' % (event[:-1], DIGITS, sequence)
    chain = _hash(previous, covered)
    return b'%b,"chain":"%b"}\n' % (covered, chain.encode()), chain


def read(line: bytes) -> AuditLine | None:
    """Parse a line without its newline. Return None if it is not an audit line."""
    match = _LINE.fullmatch(line)
    return None if match is None else AuditLine(int(match["sequence"]), match["said"], match["chain"].decode())


def _hash(previous: str, covered: bytes) -> str:
    return hashlib.sha256(previous.encode() + covered).hexdigest()
