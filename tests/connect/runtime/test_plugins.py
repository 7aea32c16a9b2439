"""Connectors by name: ours, Kafka's names for them, and a user's class."""

from __future__ import annotations

from pathlib import Path

import pytest

from moldau.connect import BadSettings
from moldau.connect.runtime.plugins import BUILT_IN, Plugin, find
from tests.support.apps.connectors import Lines

LINES = "tests.support.apps.connectors:Lines"
TABLE = (Plugin("Lines", LINES, ("org.example.LinesConnector",)),)


@pytest.mark.parametrize("name", ["Lines", "org.example.LinesConnector", LINES])
def test_a_connector_is_found_by_each_of_its_names(name: str) -> None:
    assert find(name, TABLE) is Lines


@pytest.mark.parametrize(
    ("name", "why"),
    [
        ("Nothing", "unknown connector 'Nothing'; available: Lines, or your own as MODULE:CLASS"),
        ("no.such.module:Lines", "module no.such.module was not found"),
        (":Lines", "':Lines' is not MODULE:CLASS"),
        ("tests.support.apps.connectors:written", "neither a SourceConnector nor a SinkConnector"),
        ("tests.support.apps.connectors:Absent", "neither a SourceConnector nor a SinkConnector"),
    ],
)
def test_a_name_that_is_not_a_connector_is_rejected_with_a_reason(name: str, why: str) -> None:
    with pytest.raises(BadSettings, match=f"connector.class: .*{why}"):
        find(name, TABLE)


@pytest.mark.parametrize(
    ("text", "why"),
    [
        (
            "import a_package_that_nobody_has",
            "broken_connector needs a_package_that_nobody_has, which is not installed",
        ),
        ("\n1 / 0", r"broken_connector cannot be imported: .*broken_connector.py, line 2: ZeroDivisionError: division"),
    ],
)
def test_a_module_that_cannot_be_imported_is_the_users(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, text: str, why: str
) -> None:
    (tmp_path / "broken_connector.py").write_text(text)
    monkeypatch.syspath_prepend(tmp_path)
    with pytest.raises(BadSettings, match=f"connector.class: {why}"):
        find("broken_connector:Lines")


def test_every_built_in_connector_can_be_loaded() -> None:
    for plugin in BUILT_IN:
        find(plugin.name)


def test_a_name_that_two_packages_claim_is_rejected(tmp_path, monkeypatch):
    for package, kind in (("one", "Lines"), ("two", "JsonLines")):
        info = tmp_path / f"{package}-1.dist-info"
        info.mkdir()
        (info / "METADATA").write_text(f"Name: {package}\nVersion: 1\n")
        target = f"tests.support.apps.connectors:{kind}"
        (info / "entry_points.txt").write_text(
            f"[moldau.connectors]\nShared = {target}\ncom.example.{kind} = {target}\n"
        )
    monkeypatch.syspath_prepend(tmp_path)
    assert find("com.example.JsonLines").__name__ == "JsonLines"
    with pytest.raises(BadSettings, match="several installed packages have a connector Shared"):
        find("Shared")
