"""Each line ends with a SHA-256 hash of itself and of the previous line's hash, across files and restarts.

Changing, removing, adding or moving a line breaks this chain, unless all later lines are rewritten.
`moldau audit verify --expect` detects even that, given a recent hash from elsewhere. The broker logs the last hash when
it stops, and the audit topic has all hashes. Without such a hash, a truncated log looks like the log of a killed
broker.

Implementation:
    {"specversion":"1.0", ... ,"sequence":"00000000000000000042","chain":"SHA-256 in hex"}

    chain = SHA-256(chain of the line before + this line up to the comma before "chain")
"""

from __future__ import annotations

import hashlib
import re
from typing import NamedTuple

GENESIS_HASH = "0" * 64  # the hash before the very first line
DIGITS = 20

_LINE = re.compile(rb'(?P<said>\{.*,"sequence":"(?P<sequence>[0-9]{20})"),"chain":"(?P<chain>[0-9a-f]{64})"\}')


class AuditLine(NamedTuple):
    """A parsed line. `said` is the part that the hash covers."""

    sequence: int
    said: bytes
    chain: str

    def holds(self, previous: str) -> bool:
        """Whether this line is intact and follows the line with the hash `previous`."""
        return _hash(previous, self.said) == self.chain


def chain_event(event: bytes, sequence: int, previous: str) -> tuple[bytes, str]:
    """The line of an event (a JSON object without these two fields), and its hash."""
    said = b'%b,"sequence":"%0*d"' % (event[:-1], DIGITS, sequence)
    chain = _hash(previous, said)
    return b'%b,"chain":"%b"}\n' % (said, chain.encode()), chain


def read(line: bytes) -> AuditLine | None:
    """Parse a line without its newline; None if it is not an audit line."""
    match = _LINE.fullmatch(line)
    return None if match is None else AuditLine(int(match["sequence"]), match["said"], match["chain"].decode())


def _hash(previous: str, said: bytes) -> str:
    return hashlib.sha256(previous.encode() + said).hexdigest()
