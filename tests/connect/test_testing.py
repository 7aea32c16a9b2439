"""The contracts hold for two small connectors, and fail for broken ones."""

from __future__ import annotations

from collections.abc import Collection
from pathlib import Path
from typing import Any, cast

import pytest

from moldau.connect import Offsets, Positions, SinkRecord, SourceRecord
from moldau.connect.testing import MemoryGroup, SinkContract, SourceContract
from tests.support.apps.connectors import JsonLines, Lines, written


class TestLines(SourceContract):
    connector = Lines

    @pytest.fixture(autouse=True)
    def _file(self, tmp_path: Path) -> None:
        self.path = tmp_path / "lines"
        self.path.touch()

    def settings(self) -> dict[str, str]:
        return {"file": str(self.path), "topic": "lines"}

    def grow(self, numbers: range) -> None:
        with self.path.open("a") as file:
            file.writelines(f"{number}\n" for number in numbers)

    def number(self, record: SourceRecord) -> int:
        return int(record.value)


class TestJsonLines(SinkContract):
    connector = JsonLines

    @pytest.fixture(autouse=True)
    def _file(self, tmp_path: Path) -> None:
        self.path = tmp_path / "lines"

    def settings(self) -> dict[str, str]:
        return {"file": str(self.path)}

    def stored(self) -> Collection[int]:
        return [cast(dict[str, Any], value)["id"] for value in written(self.path)]


class Forgetful(Lines):
    """Begins anew each time."""

    def start(self, positions: Positions) -> None:
        super().start(Positions())


class Hasty(JsonLines):
    """Says that records are durable which it only holds."""

    def put(self, records: object) -> None:
        pass


class Boastful(JsonLines):
    """Commits what it never got."""

    def flush(self, written: Offsets) -> Offsets:
        return {place: offset + 1 for place, offset in written.items()}


def _contract(kind: type[Any], connector: type[Any], path: Path) -> Any:
    contract = type("Broken", (kind,), {"connector": connector})()
    contract.path = path
    return contract


def test_the_contract_finds_a_source_that_forgets_its_position(tmp_path: Path) -> None:
    contract = _contract(TestLines, Forgetful, tmp_path / "lines")
    with pytest.raises(AssertionError):
        contract.test_a_new_start_goes_on_where_the_last_one_ended()


def test_the_contract_finds_a_sink_that_loses_records(tmp_path: Path) -> None:
    contract = _contract(TestJsonLines, Hasty, tmp_path / "lines")
    with pytest.raises(AssertionError):
        contract.test_everything_is_written_once()


def test_the_contract_finds_a_sink_that_commits_too_much(tmp_path: Path) -> None:
    with pytest.raises(AssertionError, match="more than was put"):
        _contract(TestJsonLines, Boastful, tmp_path / "lines").test_everything_is_written_once()


def test_records_that_a_sink_refuses_are_kept_apart(tmp_path: Path) -> None:
    group = MemoryGroup(
        [SinkRecord("a", 0, 0, None, 1), SinkRecord("a", 0, 1, None, None), SinkRecord("a", 0, 2, None, 3)]
    )
    group.run(JsonLines("c", {"file": str(tmp_path / "lines")}))
    assert written(tmp_path / "lines") == [1, 3]
    assert [each.offset for each in group.refused] == [1]
