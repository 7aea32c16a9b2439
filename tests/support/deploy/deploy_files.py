"""What stands in `deploy/`, read as the tools that use it read it."""

from __future__ import annotations

import json
import re
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).parents[3]
DEPLOY = ROOT / "deploy"


class Instruction(NamedTuple):
    """One of a Dockerfile: its word, and the rest with continued lines joined."""

    word: str
    rest: str


def dockerfile() -> list[Instruction]:
    """The instructions of the image, in order."""
    text = (DEPLOY / "Dockerfile").read_text()
    lines = [line for line in text.splitlines() if not line.startswith("#")]
    joined = re.sub(r"\\\n\s*", "", "\n".join(lines))
    found = []
    for line in joined.splitlines():
        if line.strip():
            word, _, rest = line.strip().partition(" ")
            found.append(Instruction(word, rest.strip()))
    return found


def last_stage() -> list[Instruction]:
    """What the image itself is made of."""
    every = dockerfile()
    start = max(number for number, each in enumerate(every) if each.word == "FROM")
    return every[start:]


def command(word: str) -> list[str]:
    """The exec form of ENTRYPOINT, or of HEALTHCHECK behind its options."""
    (rest,) = [each.rest for each in last_stage() if each.word == word]
    found = json.loads(rest[rest.index("[") :])
    assert all(isinstance(part, str) for part in found)
    return list(found)
