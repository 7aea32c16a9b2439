"""`moldau quota`: what is refused before a broker is asked; the rest is in tests/interop/security/test_quotas.py."""

from __future__ import annotations

import pytest

from moldau.cli.common.errors import Exit
from moldau.cli.main import run


@pytest.mark.parametrize(
    ("arguments", "words"),
    [
        (["set", "producer_byte_rate=1"], "select the quota entity"),
        (["set", "--user", "alice", "producer_byte_rate=much"], "is not KEY=NUMBER"),
        (["set", "--user", "alice", "producer_byte_rate=nan"], "is not KEY=NUMBER"),
        (["delete", "producer_byte_rate"], "select the quota entity"),
    ],
)
def test_invalid_arguments_are_usage_errors_with_a_reason(
    arguments: list[str], words: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run(["quota", *arguments]) == Exit.USAGE
    assert words in capsys.readouterr().err
