"""Reads and writes the recorded transcripts of Apache Kafka.

`recordings/` has one JSON file for each module of scenarios. Each response is one line, so a diff shows which changed.
"""

from __future__ import annotations

import json
from collections.abc import Iterable
from pathlib import Path
from typing import Any

from tests.conformance.asking import Scenario

FOLDER = Path(__file__).with_name("recordings")
COMMAND = "python -m tests.conformance.report --record"

Transcript = dict[str, Any]


class Recordings:
    """The recorded transcripts, by the name of their scenario."""

    def __init__(self, folder: Path = FOLDER) -> None:
        self._folder = folder
        self._transcripts: dict[str, Transcript] = {}
        for path in self._files():
            self._transcripts |= json.loads(path.read_bytes())

    def __getitem__(self, name: str) -> Transcript:
        assert name in self._transcripts, f"{name} has no recording. Run `{COMMAND} {name}`."
        return self._transcripts[name]

    def mismatches(self, names: Iterable[str]) -> list[str]:
        """Return a message for each scenario without a recording, and for each recording without a scenario."""
        scenarios = set(names)
        recorded = set(self._transcripts)
        return [
            *(f"{name} has no recording. Run `{COMMAND} {name}`." for name in sorted(scenarios - recorded)),
            *(f"{name} is no scenario any more. Run `{COMMAND} {name}`." for name in sorted(recorded - scenarios)),
        ]

    def save(self, new: dict[str, Transcript], scenarios: Iterable[Scenario]) -> None:
        """Store the new transcripts, keep those of the other scenarios, and delete those that have no scenario."""
        known = self._transcripts | new
        self._transcripts = {}
        files: dict[Path, list[str]] = {}
        for scenario in sorted(scenarios, key=lambda scenario: scenario.name):
            if scenario.name in known:
                self._transcripts[scenario.name] = known[scenario.name]
                path = self._folder / file_of(scenario)
                files.setdefault(path, []).append(_text(scenario.name, known[scenario.name]))
        for path in set(self._files()) - set(files):
            path.unlink()
        for path, texts in files.items():
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text("{\n" + ",\n".join(texts) + "\n}\n", encoding="ascii")

    def _files(self) -> list[Path]:
        return sorted(self._folder.glob("*/*.json"))


def file_of(scenario: Scenario) -> str:
    """Return the path of the file that has a scenario's recording, relative to the folder of recordings."""
    return f"{'cluster' if scenario.on_cluster else 'node'}/{scenario.area}.json"


def _text(name: str, transcript: Transcript) -> str:
    lines = (f" {json.dumps(label)}: {json.dumps(value, separators=(',', ':'))}" for label, value in transcript.items())
    return f"{json.dumps(name)}: {{\n" + ",\n".join(lines) + "\n}"
