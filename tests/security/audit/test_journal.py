"""Which line stands where. What it is all for is tested in `test_verifying.py`."""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any

from moldau.security.audit.chain import GENESIS_HASH, read
from moldau.security.audit.events import AuditEventFactory, AuditEventType
from moldau.security.audit.journal import AuditFileEnd, AuditJournal, end_of, file_name, first_sequence

MAKER = AuditEventFactory("c", 1, "r")


def opening(told: Mapping[str, Any]) -> bytes:
    return MAKER.event(AuditEventType.OPENED, 0, told)


def test_files_begin_anew_when_they_are_large() -> None:
    journal = AuditJournal(AuditFileEnd(), 1000, opening)
    event = MAKER.event(AuditEventType.ADMINISTRATION, 0, {"a": "b"})
    writes = journal.write([event] * 4) + journal.write([event])
    lines = {each.name: 0 for each in writes}
    for each in writes:
        lines[each.name] += len(each.lines)
    assert list(lines) == [file_name(1), file_name(4), file_name(7)]
    assert [first_sequence(name) for name in lines] == [1, 4, 7]
    assert sum(lines.values()) == journal.sequence == 8
    first = json.loads(writes[1].lines[0])
    assert first["data"] == {"previous": json.loads(writes[0].lines[-1])["chain"], "torn_bytes": 0, "closed": True}


def test_the_end_of_a_file_is_found_also_after_a_torn_line() -> None:
    journal = AuditJournal(AuditFileEnd(), 10_000, opening)
    data = b"".join(line for each in journal.write([MAKER.event(AuditEventType.CLOSED, 0, {})]) for line in each.lines)
    assert end_of(file_name(1), len(data), data) == AuditFileEnd(sequence=2, chain=journal.chain, torn=0, closed=True)
    torn = data[:-10]
    link = read(data.splitlines()[0])
    assert link is not None
    half = len(torn) - len(data.splitlines()[0]) - 1
    assert end_of(file_name(1), len(torn), torn) == AuditFileEnd(1, link.chain, half, False)
    assert end_of(file_name(5), 9, b"nonsense\n") == AuditFileEnd(sequence=13, chain=GENESIS_HASH, torn=0, closed=False)


def test_other_file_names_have_no_sequence() -> None:
    assert first_sequence("audit.jsonl") is None
