"""Measures what a platform's processes and files use."""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from enum import StrEnum
from pathlib import Path

from tests.support.brokers.process import cpu_seconds_of


class Measure(StrEnum):
    MEMORY = "memory MiB"
    DESCRIPTORS = "descriptors"
    THREADS = "threads"
    PROCESSES = "processes"
    CPU = "CPU s"
    DISK = "disk KiB"
    FILES = "files"
    WAL = "held WAL KiB"
    DELAY = "delay ms"


# A series is named by its subject, such as a process or a topic, and by what is measured.
Series = tuple[str, Measure]


def of_processes(up_pid: int) -> Counter[Series]:
    """Measure `moldau up` and its descendants. Processes with the same name are added up."""
    usage: Counter[Series] = Counter()
    for name, pid in _family("up", up_pid):
        usage["all", Measure.PROCESSES] += 1
        # The process may have ended, and only root may list the descriptors of a sandboxed one.
        with suppress(OSError, KeyError):
            status = dict(line.split(":", 1) for line in Path(f"/proc/{pid}/status").read_text().splitlines())
            usage["all", Measure.CPU] += cpu_seconds_of(pid)
            # Pages of mapped files are left out, because they come and go with the machine's other work.
            memory_kib = sum(int(status[field].split()[0]) for field in ("RssAnon", "RssShmem", "VmSwap"))
            usage[name, Measure.MEMORY] += memory_kib / 1024
            usage[name, Measure.THREADS] += int(status["Threads"])
            usage[name, Measure.DESCRIPTORS] += len(os.listdir(f"/proc/{pid}/fd"))
    return usage


def _family(name: str, pid: int) -> Iterator[tuple[str, int]]:
    yield name, pid
    with suppress(OSError):
        for thread in os.listdir(f"/proc/{pid}/task"):
            with suppress(OSError):
                for child in Path(f"/proc/{pid}/task/{thread}/children").read_text().split():
                    yield from _family(_name_of(int(child), name), int(child))


def _name_of(pid: int, parent: str) -> str:
    """Name a part by its section of the platform file, and another process by its parent and its module."""
    words = Path(f"/proc/{pid}/cmdline").read_text().split("\0")
    if "-m" not in words:
        return f"{parent}/other"
    module, argument, *_ = words[words.index("-m") + 1 :]
    return argument if parent == "up" else f"{parent}/{module.rpartition('.')[2]}"


def of_files(project: Path) -> Counter[Series]:
    """Measure each topic of a platform, and each other folder that its processes write to."""
    usage: Counter[Series] = Counter()
    for top in ("data", ".moldau", "audit", "tmp"):
        for folder, _, names in os.walk(project / top):
            subject = _subject_of(Path(folder).relative_to(project))
            for name in names:
                with suppress(FileNotFoundError):
                    status = Path(folder, name).stat()
                    usage[subject, Measure.DISK] += min(status.st_size, status.st_blocks * 512) / 1024  # may be sparse
                    usage[subject, Measure.FILES] += 1
    return usage


def _subject_of(folder: Path) -> str:
    match folder.parts:
        case ("data", partition, *_) if partition[-1].isdigit():
            return f"topic {partition.rpartition('-')[0]}"
        case (".moldau", name, *_):
            return f"folder .moldau/{name}"
        case _:
            return f"folder {folder.parts[0]}"
