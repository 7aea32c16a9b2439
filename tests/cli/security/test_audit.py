"""`moldau audit` on files."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from moldau.cli.common.errors import Exit
from moldau.cli.main import run
from moldau.core.base.files import OsFiles
from moldau.security.audit.events import AuditEventFactory, AuditEventType
from moldau.security.audit.files import AuditFiles
from moldau.security.audit.journal import AuditJournal


@pytest.fixture
def head(tmp_path: Path) -> str:
    """Two files in tmp_path; what their last line is known by."""
    maker = AuditEventFactory("c", 1, "r")
    files = AuditFiles(OsFiles(), str(tmp_path), 1 << 30)
    journal = AuditJournal(files.end(), 600, lambda told: maker.event(AuditEventType.OPENED, 0, told))
    files.write(
        journal.write([maker.event(AuditEventType.ADMINISTRATION, 0, {}), maker.event(AuditEventType.CLOSED, 0, {})])
    )
    files.close()
    return f"{journal.sequence}:{journal.chain}"


def test_an_unchanged_log_verifies(tmp_path: Path, head: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["audit", "verify", str(tmp_path), "--expect", head]) == Exit.OK
    assert "as they were written" in capsys.readouterr().out
    assert run(["audit", "verify", *map(str, sorted(tmp_path.iterdir())), "--output", "json"]) == Exit.OK
    assert json.loads(capsys.readouterr().out)["head"] == head


def test_a_changed_or_shortened_log_fails_verification(
    tmp_path: Path, head: str, capsys: pytest.CaptureFixture[str]
) -> None:
    first = min(tmp_path.iterdir())
    first.write_bytes(first.read_bytes().replace(b"administration", b"Administration"))
    assert run(["audit", "verify", str(tmp_path)]) == Exit.CHECK_FAILED
    assert f"WRONG: {first.name}:2 was changed" in capsys.readouterr().out
    max(tmp_path.iterdir()).unlink()
    assert run(["audit", "verify", str(tmp_path), "--expect", head]) == Exit.CHECK_FAILED


def test_a_missing_log_or_a_malformed_expectation_is_rejected(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run(["audit", "verify", str(tmp_path)]) == Exit.NOT_FOUND
    assert run(["audit", "verify", str(tmp_path), "--expect", "5"]) == Exit.USAGE
    assert "is not SEQUENCE:HASH" in capsys.readouterr().err


def test_show_names_what_was_denied_without_control_characters(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    denied = [{"operation": "read", "resource": "group", "name": name} for name in ("billing", "two\nlines\x1b")]
    event = {"time": "", "type": "moldau.audit.authorization", "data": {"request": "OffsetFetch", "denied": denied}}
    (tmp_path / "log").write_text(json.dumps(event))
    assert run(["audit", "show", str(tmp_path / "log")]) == Exit.OK
    _, row = capsys.readouterr().out.splitlines()
    assert "OffsetFetch denied read on group billing; denied read on group two" in row
    assert row.isprintable()
