"""Whatever is done to a log shows: lines changed, removed, added, moved, files taken away, the tail cut off."""

from __future__ import annotations

import json
from random import Random

import pytest

from moldau.security.audit.chain import chain_event
from moldau.security.audit.events import AuditEventFactory, AuditEventType
from moldau.security.audit.journal import AuditFileEnd, AuditJournal
from moldau.security.audit.verification import AuditVerification, KnownAuditLine, verify

Log = dict[str, list[bytes]]


def written(events: int = 20, *, closed: bool = True) -> Log:
    """A log of several files."""
    maker = AuditEventFactory("c", 1, "r")
    journal = AuditJournal(AuditFileEnd(), 1500, lambda told: maker.event(AuditEventType.OPENED, 0, told))
    some = [maker.event(AuditEventType.ADMINISTRATION, 0, {"number": number}) for number in range(events)]
    files: Log = {}
    for write in journal.write(some + [maker.event(AuditEventType.CLOSED, 0, {})] * closed):
        files.setdefault(write.name, []).extend(write.lines)
    return files


def check(log: Log, known: KnownAuditLine | None = None) -> AuditVerification:
    return verify(log.items(), known)


def test_an_unchanged_log_verifies() -> None:
    log = written()
    assert len(log) > 3
    found = check(log)
    assert (found.problems, found.remarks, found.first) == ([], [], 1)
    assert found.lines == found.last.sequence == sum(map(len, log.values()))
    assert check(log, KnownAuditLine(found.last.sequence, found.last.chain)).problems == []


def one(log: Log, random: Random) -> tuple[list[bytes], int]:
    """Some line that is not the last one of all."""
    places = [(lines, at) for lines in log.values() for at in range(len(lines))][:-1]
    return random.choice(places)


def change(log: Log, random: Random) -> None:
    lines, at = one(log, random)
    lines[at] = lines[at].replace(b'"source":"/clusters/c', b'"source":"/clusters/d')


def change_with_a_new_hash(log: Log, random: Random) -> None:
    """As somebody would who knows how it works, but does not make all lines after it anew."""
    lines, at = one(log, random)
    event = json.loads(lines[at])
    sequence = int(event.pop("sequence"))
    _ = event.pop("chain")
    data = event["data"]
    data["forged"] = True
    text = json.dumps(event, separators=(",", ":")).encode()
    lines[at], _ = chain_event(text, sequence, "0" * 64)


def remove(log: Log, random: Random) -> None:
    lines, at = one(log, random)
    del lines[at]


def add(log: Log, random: Random) -> None:
    lines, at = one(log, random)
    lines.insert(at, lines[at])


def move(log: Log, random: Random) -> None:
    lines = random.choice([lines for lines in log.values() if len(lines) > 1])
    at = random.randrange(len(lines) - 1)
    lines[at : at + 2] = reversed(lines[at : at + 2])


def take_a_file(log: Log, random: Random) -> None:
    del log[random.choice(list(log)[1:-1])]


def cut_a_file(log: Log, random: Random) -> None:
    lines = random.choice([lines for lines in list(log.values())[:-1] if len(lines) > 1])
    del lines[random.randrange(1, len(lines)) :]


@pytest.mark.parametrize("forge", [change, change_with_a_new_hash, remove, add, move, take_a_file, cut_a_file])
def test_every_kind_of_tampering_is_detected(forge: object) -> None:
    assert callable(forge)
    for seed in range(30):
        log = written()
        forge(log, Random(seed))
        assert check(log).problems, seed


def test_a_truncated_log_is_detected_with_a_known_last_line() -> None:
    log = written()
    end = check(log).last
    log[list(log)[-1]].pop()
    assert "the log is not closed" in check(log).remarks[0]
    assert "is missing: the log was truncated" in check(log, KnownAuditLine(end.sequence, end.chain)).problems[0]


def test_a_half_written_last_line_is_only_a_remark() -> None:
    log = written(closed=False)
    name = list(log)[-1]
    log[name][-1] = log[name][-1][:-20]
    found = check(log)
    assert found.problems == []
    assert "half written" in found.remarks[-1]
