"""Logs that Debian's logrotate rotates while a program writes them, and sources that are killed meanwhile."""

from __future__ import annotations

import logging
import os
import random
import shutil
import subprocess
import threading
from collections.abc import Iterator
from logging.handlers import WatchedFileHandler
from pathlib import Path

import pytest

from moldau.connect.files.source import FileSource
from moldau.connect.testing import MemoryTopics
from tests.support import requirements

LOGROTATE = shutil.which("logrotate", path=f"{os.environ['PATH']}:/usr/sbin:/sbin")
ROTATIONS = 12

pytestmark = pytest.mark.external


class Program:
    """Writes numbered lines without a pause, and opens its log again after it was renamed.

    It creates the new one. With `create` logrotate would do so too, and overwrite what came in between.
    """

    def __init__(self, log: Path) -> None:
        self.written = 0
        self.writing = threading.Lock()
        self._log = WatchedFileHandler(log)
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._write)

    def __enter__(self) -> Program:
        self._write_some()
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        self._thread.join()
        self._log.close()

    def _write(self) -> None:
        while not self._stop.is_set():
            self._write_some()

    def _write_some(self) -> None:
        with self.writing:
            for _ in range(50):
                text = f"line {self.written:07d} of a program that logs"
                self._log.emit(logging.LogRecord("program", logging.INFO, "", 0, text, None, None))
                self.written += 1


@pytest.fixture
def log(tmp_path: Path) -> Iterator[Path]:
    if LOGROTATE is None:
        requirements.unavailable("logrotate")
    folder = tmp_path / "log"
    folder.mkdir(mode=0o755)
    yield folder / "app.log"
    shutil.rmtree(folder)


def rotate(log: Path, options: str) -> None:
    config = log.parent.parent / "logrotate.conf"
    config.write_text(f"{log} {{\n rotate 100\n missingok\n {options}\n}}\n")
    config.chmod(0o644)
    assert LOGROTATE is not None
    line = [LOGROTATE, "--force", "--state", str(log.parent.parent / "state"), str(config)]
    done = subprocess.run(line, capture_output=True, text=True, timeout=60)
    assert done.returncode == 0, done.stderr


@pytest.mark.parametrize("pattern", ["app.log", "*.log", "app.log*"])
@pytest.mark.parametrize(
    "options", ["nocreate", "nocreate\n compress\n delaycompress", "copytruncate", "copytruncate\n compress"]
)
def test_no_line_is_lost_or_doubled(log: Path, pattern: str, options: str) -> None:
    topics = MemoryTopics()
    generator = random.Random(options)
    settings = {"file": f"{log.parent}/{pattern}", "topic": "logs", "batch.size": "500"}
    with Program(log) as program:
        for _ in range(ROTATIONS):
            topics.run(FileSource("c", settings), batches=generator.randrange(1, 9), wait_s=0.05)
            if "copytruncate" in options:  # what is written between its copy and its truncation is lost by logrotate
                with program.writing:
                    rotate(log, options)
            else:
                rotate(log, options)
    topics.run(FileSource("c", settings))
    assert [each.value for each in topics.records] == [
        f"line {number:07d} of a program that logs" for number in range(program.written)
    ]
    assert {each.key for each in topics.records} == {str(log)}


def test_a_source_that_runs_on_sees_every_rotation(log: Path) -> None:
    topics = MemoryTopics()
    source = FileSource("c", {"file": str(log), "topic": "logs"})
    with Program(log) as program:
        source.start(topics.positions)
        for _ in range(ROTATIONS):
            batch = source.poll(1.0)
            topics.records += batch.records if batch else ()
            rotate(log, "nocreate\n compress\n delaycompress")
    while (batch := source.poll(0.0)) is not None:
        topics.records += batch.records
    source.stop()
    assert len(topics.records) == program.written
    assert [each.value for each in topics.records] == sorted(each.value for each in topics.records)
