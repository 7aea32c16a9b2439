"""A connector checks its settings when it is made, and opens nothing."""

from __future__ import annotations

from pathlib import Path

import pytest

from moldau.connect import BadRecords, BadSettings, SinkRecord, TopicPartition
from moldau.connect.batching import BatchingSink
from tests.support.apps.connectors import JsonLines, Lines, written


class Picky(Lines):
    def check(self) -> None:
        if self.topic == self.path:
            raise BadSettings({"topic": "it is the file"})


def test_check_rejects_conflicting_settings() -> None:
    with pytest.raises(BadSettings, match="topic: it is the file"):
        Picky("c", {"file": "a", "topic": "a"})


def test_creating_a_connector_opens_no_file(tmp_path: Path) -> None:
    Lines("c", {"file": str(tmp_path / "none"), "topic": "t"}).stop()


def test_by_default_a_sink_has_no_stored_offsets_and_flushes_everything(tmp_path: Path) -> None:
    sink = JsonLines("c", {"file": str(tmp_path / "a")})
    place = TopicPartition("t", 0)
    assert sink.open([place]) == {}
    assert sink.flush({place: 4}) == {place: 4}
    sink.close([place])


def test_by_default_begin_put_writes_at_once(tmp_path: Path) -> None:
    sink = JsonLines("c", {"file": str(tmp_path / "a")})
    sink.start()
    finish = sink.begin_put([SinkRecord("t", 0, 0, None, "x")])
    assert written(tmp_path / "a") == ["x"]
    finish()
    sink.stop()
    assert written(tmp_path / "a") == ["x"]


def test_bad_records_names_the_index_and_the_reason() -> None:
    assert str(BadRecords({2: "no id"})) == "record 2: no id"


class Batches(JsonLines, BatchingSink):
    def tick(self) -> bool:
        return False

    def finish(self) -> None: ...


@pytest.mark.parametrize(
    ("base", "method"),
    [
        (JsonLines, "put"),
        (JsonLines, "flush"),
        (JsonLines, "takes_repeated_rows"),
        (Lines, "release_for_pause"),
        (Lines, "poll"),
        (Lines, "stop"),
        (Batches, "tick"),
        (Batches, "finish"),
    ],
)
def test_an_async_method_is_rejected(base: type, method: str) -> None:
    async def never_awaited(*_: object) -> None: ...

    with pytest.raises(BadSettings, match=rf"Mine\.{method} .*async def"):
        type("Mine", (base,), {method: never_awaited})("c", {"file": "a"})
