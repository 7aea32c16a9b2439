"""A source with several tasks, which share the files of a directory."""

from __future__ import annotations

import time
from collections.abc import Mapping, Sequence
from pathlib import Path

from moldau.connect import Positions, Setting, SourceBatch, SourceConnector, SourceRecord

CLASS = "tests.support.apps.divided_source:Directory"


class Directory(SourceConnector):
    """Each line of each file, as FILE:LINE."""

    path = Setting("directory", str, doc="The directory to read.")
    topic = Setting("topic", str, doc="The topic that gets the lines.")
    divide_interval_s = 0.1

    def divide(self, tasks_max: int) -> Sequence[Mapping[str, str]]:
        names = sorted(each.name for each in Path(self.path).iterdir())
        count = max(1, min(tasks_max, len(names)))
        return [{"files": ",".join(names[index::count])} for index in range(count)]

    def start(self, positions: Positions) -> None:
        names = filter(None, self.share["files"].split(","))
        self._read = {name: int((positions.get({"file": name}) or {}).get("lines") or 0) for name in names}
        self.gauges["files"] = len(self._read)

    def poll(self, wait_s: float) -> SourceBatch | None:
        for name, read in self._read.items():
            if lines := Path(self.path, name).read_text().split("\n")[:-1][read : read + 50]:
                self._read[name] += len(lines)
                records = [SourceRecord(self.topic, f"{name}:{line}") for line in lines]
                return SourceBatch(records, {"file": name}, {"lines": self._read[name]})
        time.sleep(min(wait_s, 0.05))
        return None


class Files:
    """The input of `Directory`, and what its topic must hold."""

    def __init__(self, path: Path) -> None:
        path.mkdir()
        self.path = path
        self._lines: dict[str, int] = {}

    def config(self, topic: str, tasks_max: int, name: str = "files") -> dict[str, str]:
        own = {"directory": str(self.path), "topic": topic, "tasks.max": str(tasks_max)}
        return {"name": name, "connector.class": CLASS, **own}

    def grow(self, names: str, count: int) -> None:
        """Append to the files that are named by the letters of `names`."""
        for name in names:
            before = self._lines.get(name, 0)
            with (self.path / name).open("a") as file:
                file.write("".join(f"{line}\n" for line in range(before, before + count)))
            self._lines[name] = before + count

    def expected(self) -> list[bytes]:
        return sorted(f'"{name}:{line}"'.encode() for name, count in self._lines.items() for line in range(count))
