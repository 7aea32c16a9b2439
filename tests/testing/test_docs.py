"""The examples of docs/develop/testing.md, run as they stand there."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.brokers.process import clean_environment

PAGE = Path(__file__).parents[2] / "docs" / "develop" / "testing.md"
EXAMPLE = re.compile(r"```(\w+)\n(.*?)```", re.DOTALL)


def examples() -> tuple[list[str], str, str]:
    """The test files, the conftest.py and the ini file of the page."""
    blocks = EXAMPLE.findall(PAGE.read_text())
    python = [text for language, text in blocks if language == "python"]
    (conftest,) = [text for text in python if text.startswith("# conftest.py")]
    (ini,) = [text for language, text in blocks if language == "ini"]
    return [text for text in python if text != conftest], conftest, ini


@pytest.mark.interop
def test_the_examples_of_the_testing_page_pass(tmp_path: Path) -> None:
    tests, conftest, ini = examples()
    for number, text in enumerate(tests):
        assert "def test_" in text
        (tmp_path / f"test_{number}.py").write_text(text)
    (tmp_path / "conftest.py").write_text(conftest)
    asyncio_too = "asyncio_mode = auto\nasyncio_default_fixture_loop_scope = function\nfilterwarnings = error\n"
    (tmp_path / "pytest.ini").write_text(ini + asyncio_too)
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", "-p", "no:randomly"]
    done = subprocess.run(command, cwd=tmp_path, env=clean_environment(), capture_output=True, text=True, timeout=100)
    assert done.returncode == 0, done.stdout + done.stderr
    assert f"{sum(text.count('def test_') for text in tests)} passed" in done.stdout
