"""Errors of users' modules name the place in their own files."""

from __future__ import annotations

from pathlib import Path

import pytest

from moldau.worker.user_code import describe_user_error


def test_the_error_is_located_at_the_last_frame_of_user_code() -> None:
    from moldau.streams import App

    with pytest.raises(ValueError, match="is not a valid name for a topic") as raised:
        App("a").stream("no topic!", value=str)
    text = describe_user_error(raised.value)
    assert text.startswith(f"{Path(__file__)}, line ")
    assert "ValueError: 'no topic!' is not a valid name for a topic" in text


def test_a_syntax_error_is_described_with_its_file_and_line() -> None:
    with pytest.raises(SyntaxError) as raised:
        compile("a = 1\nb = = 2", "pages.py", "exec")
    assert describe_user_error(raised.value) == "pages.py, line 2: SyntaxError: invalid syntax"
