"""Runs `moldau` commands in the test process against one cluster."""

from __future__ import annotations

import json
import shlex
from typing import Any

import pytest

from moldau.cli.common.errors import Exit
from moldau.cli.main import run


class Commands:
    """`out` and `err` hold what the last command printed."""

    def __init__(self, bootstrap: str, capsys: pytest.CaptureFixture[str]) -> None:
        self.bootstrap = bootstrap
        self._capsys = capsys
        self.out = self.err = ""

    def __call__(self, line: str, expected: Exit = Exit.OK) -> str:
        """Check the exit code, and return the messages."""
        self._capsys.readouterr()
        code = run([*shlex.split(line), "-b", self.bootstrap])
        self.out, self.err = self._capsys.readouterr()
        assert code == expected, self.out + self.err
        return self.err

    def json(self, line: str, expected: Exit = Exit.OK) -> Any:
        self(f"{line} --output json", expected)
        return json.loads(self.out)
