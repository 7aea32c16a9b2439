"""`make check-changed` selects the test files that a change can affect."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from tools.affected_tests import affected_tests, changed_files

PROJECT = {
    "moldau/__init__.py": "",
    "moldau/__main__.py": "COMMANDS = ['moldau.shop.command']",
    "moldau/log/__init__.py": "",
    "moldau/log/segment.py": "",
    "moldau/log/reader.py": "from moldau.log import (\n    segment,\n)",
    "moldau/shop/__init__.py": 'import_module(f"{__name__}.{name}")',
    "moldau/shop/command.py": "",
    "moldau/shop/prices.py": "",
    "moldau/shop/templates/page.html": "",
    "tests/log/conftest.py": "from moldau.log.reader import Reader",
    "tests/log/test_reader.py": "",
    "tests/shop/test_prices.py": "from moldau.shop import price_of",
    "tests/cli/test_command.py": "run(['python', '-m', 'moldau'])",
    "pyproject.toml": "",
}
READER = "tests/log/test_reader.py"
PRICES = "tests/shop/test_prices.py"
COMMAND = "tests/cli/test_command.py"


@pytest.fixture(scope="module")
def project(tmp_path_factory):
    root = tmp_path_factory.mktemp("project")
    for name, text in PROJECT.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)
    git = ["git", "-c", "user.name=Test", "-c", "user.email=test@example.com", "-c", "commit.gpgsign=false"]
    for arguments in (["init"], ["add", "."], ["commit", "-m", "Start"]):
        subprocess.run([*git, *arguments], cwd=root, check=True, capture_output=True)
    return root


@pytest.mark.parametrize(
    ("changed", "expected"),
    [
        ("moldau/log/segment.py", [READER]),  # through another module and a conftest
        ("moldau/log/__init__.py", [READER]),
        ("moldau/shop/prices.py", [PRICES]),  # imported by a computed name
        ("moldau/shop/command.py", [COMMAND, PRICES]),  # named in a text
        ("moldau/shop/templates/page.html", [COMMAND, PRICES]),
        (PRICES, [PRICES]),
        ("pyproject.toml", [COMMAND, READER, PRICES]),
        ("docs/page.md", []),
    ],
)
def test_a_change_selects_the_tests_that_depend_on_it(project, changed, expected):
    assert affected_tests(project, [changed]) == expected


@pytest.mark.slow
def test_a_changed_connector_of_this_repository_selects_its_users_and_not_the_log():
    selected = affected_tests(Path(__file__).parents[2], ["moldau/connect/files/sink.py"])
    assert "tests/connect/runtime/test_misplaced_settings.py" in selected  # it loads the connector by name
    assert "tests/core/log/test_partition_schedules.py" not in selected


def test_an_unknown_commit_is_reported(project):
    with pytest.raises(SystemExit, match="SINCE"):
        changed_files(project, "mian")


def test_edited_and_new_files_count_as_changed(project):
    (project / "pyproject.toml").write_text("edited")
    (project / "new ü.txt").touch()
    assert changed_files(project, "HEAD") == ["pyproject.toml", "new ü.txt"]
