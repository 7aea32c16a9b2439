"""`moldau user`: where passwords come from, and what is refused before a broker is asked.

What it does to brokers: tests/interop/security/test_users.py.
"""

from __future__ import annotations

import io
import os
from pathlib import Path

import click
import pytest

from moldau.cli.common.errors import CliError, Exit
from moldau.cli.main import run
from moldau.cli.security.user import _ms, password_from, user
from moldau.core.base.text import TextDecodeError
from tests.support.text_encodings import saved


def test_a_password_comes_from_a_file_or_stdin_or_is_generated(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "password").write_text("from a file\r\nnot this\n")
    assert password_from("a", password_file=str(tmp_path / "password"), generate=False) == "from a file"
    for source in ("-", None):
        monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(b"from input\n")))
        assert password_from("a", password_file=source, generate=False) == "from input"
    made = password_from("a", password_file=None, generate=True)
    assert (len(made), capsys.readouterr().out) == (32, f"{made}\n")
    with pytest.raises(CliError, match="first line of standard input is empty"):
        password_from("a", password_file="-", generate=False)


def test_a_password_file_is_read_in_any_unicode_encoding(tmp_path: Path) -> None:
    file = tmp_path / "password"
    for form, content in saved("pässword\n").items():
        file.write_bytes(content)
        assert password_from("a", password_file=str(file), generate=False) == "pässword", form
    file.write_bytes("pässword".encode("latin-1"))
    with pytest.raises(TextDecodeError, match="is not UTF-8 text"):
        password_from("a", password_file=str(file), generate=False)


def test_only_the_first_line_of_standard_input_is_read(monkeypatch: pytest.MonkeyPatch) -> None:
    """Whoever writes may keep the pipe open."""
    reading, writing = os.pipe()
    os.write(writing, b"secret\n")
    with os.fdopen(reading, "r") as pipe, os.fdopen(writing, "wb"):
        monkeypatch.setattr("sys.stdin", pipe)
        assert password_from("a", password_file="-", generate=False) == "secret"


def test_no_option_takes_a_secret() -> None:
    """What a process was started with can be read by everybody on the machine."""
    groups = [user, *(each for each in user.commands.values() if isinstance(each, click.Group))]
    options = {
        name for group in groups for each in group.commands.values() for option in each.params for name in option.opts
    }
    assert "--password-file" in options
    assert not {"--password", "--secret", "--hmac"} & options


@pytest.mark.parametrize(
    ("arguments", "words"),
    [
        (["token", "create", "--lifetime", "2 days"], "is not a duration"),
        (["token", "renew", "x", "--for", "-P2D"], "is not a duration"),
        (["create", "a", "--mechanism", "PLAIN"], "Invalid value"),
    ],
)
def test_invalid_arguments_are_usage_errors_with_a_reason(
    arguments: list[str], words: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run(["user", *arguments]) == Exit.USAGE
    assert words in capsys.readouterr().err


def test_iso_durations_are_converted_to_milliseconds() -> None:
    assert (_ms(None), _ms("P2D"), _ms("PT1H30M")) == (-1, 172_800_000, 5_400_000)
