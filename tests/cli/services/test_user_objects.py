"""Objects that a command names as MODULE:NAME."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest

from moldau.cli.common.errors import CliError
from moldau.cli.services.user_objects import find_object

PROGRAM = """
class Shop:
    limit = 7
name = "orders"
"""


@pytest.fixture(autouse=True)
def current_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "found_here.py").write_text(PROGRAM)
    (tmp_path / "lacks_a_package.py").write_text("import lacks_a_package_that_nobody_has")
    (tmp_path / "breaks.py").write_text("def fail():\n    raise ValueError('no\\nfield')\nfail()")
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", [*sys.path])


def test_an_object_is_found_in_the_current_directory() -> None:
    assert find_object("found_here:name", str) == "orders"
    assert find_object("found_here:Shop.limit", int) == 7


@pytest.mark.parametrize(
    ("name", "message"),
    [
        ("found_here", "'found_here' is not MODULE:NAME"),
        (":name", "':name' is not MODULE:NAME"),
        ("found_here:", "'found_here:' is not MODULE:NAME"),
        ("no_such_module:app", "there is no module no_such_module"),
        ("found_here.below:app", "there is no module found_here.below"),
        ("lacks_a_package:app", "lacks_a_package needs lacks_a_package_that_nobody_has, which is not installed"),
        ("breaks:app", "breaks.py, line 2: ValueError: no field"),
        ("found_here:app", "found_here has no app"),
        ("found_here:name", "found_here:name is of type str, not int"),
    ],
)
def test_a_bad_object_name_is_rejected_with_a_reason(name: str, message: str) -> None:
    with pytest.raises(CliError) as refused:
        find_object(name, int)
    assert message in refused.value.message
