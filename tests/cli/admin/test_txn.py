"""`moldau txn`: what is refused before a broker is asked; the rest is in tests/interop/commands."""

from __future__ import annotations

import pytest

from moldau.cli.common.errors import Exit
from moldau.cli.main import run


@pytest.mark.parametrize(
    ("arguments", "words"),
    [
        (["abort"], "name a transactional id"),
        (["abort", "pay", "--at", "t:0:0"], "name a transactional id"),
        (["abort", "--at", "t:0", "--yes"], "is not TOPIC:PARTITION:OFFSET"),
        (["list", "--longer-than", "soon"], "is not a duration"),
    ],
)
def test_invalid_arguments_are_usage_errors_with_a_reason(
    arguments: list[str], words: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run(["txn", *arguments]) == Exit.USAGE
    assert words in capsys.readouterr().err
