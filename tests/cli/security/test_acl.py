"""`moldau acl`: what is refused before a broker is asked.

What it does to brokers: tests/core/server/authorization/test_against_kafka.py.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from moldau.cli.common.errors import Exit
from moldau.cli.main import run
from moldau.cli.security import acl
from tests.support.text_encodings import saved


@pytest.mark.parametrize(
    ("arguments", "words"),
    [
        (["create", "allow", "alice", "read", "on", "topic", "t"], "write User:alice"),
        (["delete", "--yes"], "select the ACLs with"),
        (["delete", "--resource", "table"], "table is not a valid"),
        (["explain", "User:a", "peek", "topic", "t"], "peek is not a valid operation"),
    ],
)
def test_invalid_arguments_are_usage_errors_with_a_reason(
    arguments: list[str], words: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run(["acl", *arguments]) == Exit.USAGE
    assert words in capsys.readouterr().err


ACLS = "allow User:zoé read on topic t\ndeny User:* all on cluster\n"


def test_import_reads_a_file_or_pipe_in_any_encoding(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(acl, "acls", lambda _connection: [])
    file = tmp_path / "acls"
    shown = "".join(f"+ {line}\n" for line in ACLS.splitlines())
    for form, content in saved(ACLS).items():
        file.write_bytes(content)
        assert run(["acl", "import", str(file), "--dry-run"]) == Exit.OK
        with file.open() as piped:
            monkeypatch.setattr("sys.stdin", piped)
            assert run(["acl", "import", "-", "--dry-run"]) == Exit.OK
        assert capsys.readouterr().out == 2 * shown, form


def test_import_rejects_a_file_that_is_not_text(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    file = tmp_path / "acls.txt"
    file.write_bytes(b"allow \xff")
    assert run(["acl", "import", str(file)]) == Exit.USAGE
    assert "not UTF-8 text" in capsys.readouterr().err


def test_import_names_the_invalid_line(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    file = tmp_path / "acls"
    file.write_text("allow User:a read on topic t\nallow User:a\n")
    assert run(["acl", "import", str(file)]) == Exit.USAGE
    assert "line 2: expected an ACL of the form" in capsys.readouterr().err
