"""10,000 files: a new line arrives within a second, and an idle source takes little of a core."""

from __future__ import annotations

import random
import sys
import time
from pathlib import Path

import pytest

from moldau.connect import Positions
from moldau.connect.files.source import FileSource

pytestmark = [pytest.mark.prove, pytest.mark.skipif(sys.platform != "linux", reason="inotify is Linux's")]
FILES = 10_000


@pytest.mark.timeout(600)
@pytest.mark.parametrize("layout", ["{}.log", "{}/app/0.log"])
def test_a_new_line_arrives_within_a_second(tmp_path: Path, layout: str) -> None:
    def append(number: int, line: str) -> Path:
        path = tmp_path / layout.format(number)
        path.parent.mkdir(parents=True, exist_ok=True)
        with path.open("a") as file:
            file.write(f"{line}\n")
        return path

    def delay_s(count: int) -> float:
        """The source's own work and pauses. Time in which other processes have the processor does not count."""
        began = _own_time_s()
        while count:
            batch = source.poll(0.25)
            count -= len(batch.records) if batch else 0
        return _own_time_s() - began

    for number in range(FILES):
        append(number, "first")
    source = FileSource("c", {"file": f"{tmp_path}/{layout.format('*')}", "topic": "t"})
    source.start(Positions())
    delay_s(FILES)
    for _ in range(4):  # the watches are placed
        source.poll(0.25)
    began, began_cpu = time.monotonic(), time.thread_time()
    while time.monotonic() - began < 5:
        assert source.poll(0.25) is None
    idle = (time.thread_time() - began_cpu) / (time.monotonic() - began)
    delays: dict[str, list[float]] = {"appended": [], "in a new file": [], "after a rotation": []}
    for step, number in enumerate(random.Random(0).sample(range(FILES), 10)):
        path = append(number, "appended")
        delays["appended"].append(delay_s(1))
        append(FILES + step, "new")
        delays["in a new file"].append(delay_s(1))
        path.rename(f"{path}.20261226-101500")
        append(number, "rotated")
        delays["after a rotation"].append(delay_s(1))
    source.stop()
    longest = {name: round(max(each), 3) for name, each in delays.items()}
    print(f"idle: {idle:.1%} of a core; longest delays in seconds: {longest}")
    assert max(longest.values()) < 1
    assert idle < 0.15


def _own_time_s() -> float:
    waited_ns = int(Path("/proc/thread-self/schedstat").read_text().split()[1])
    return time.monotonic() - waited_ns / 1e9
