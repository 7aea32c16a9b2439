"""The row of a stream program's start: `moldau streams run --once` for one record, beside importing its libraries.

Each run is the first run of a new program with a GROUP BY, so it also creates its internal topics. The broker has the
settings of `moldau serve --dev`. Numba is not among the libraries, because so small a run does not load it.
"""

from __future__ import annotations

import subprocess
import sys
import time
from contextlib import ExitStack
from pathlib import Path
from statistics import median

from confluent_kafka import Producer

from bench.figures import Figure
from bench.rows import Measured, Scale
from bench.sides import ClientFailed, Side, Usage
from moldau.cli.broker.serve import DEVELOPMENT

_RUNS = 3  # in each round
_PYTHON = """
from moldau.streams import App, count
app = App("{name}")
app.stream("views").group_by("page").aggregate("per-page", views=count()).to("{name}_counts")
"""
_SQL = """
CREATE TABLE views (page TEXT);
CREATE MATERIALIZED VIEW {name}_counts AS SELECT page, count(*) AS views FROM views GROUP BY page;
"""
_COMMON = (
    "click, confluent_kafka.admin, cramjam, google_crc32c, msgspec, numpy, polars, starlette.requests, "
    "starlette.responses, uvicorn.protocols.http.h11_impl, uvloop"
)
LIBRARIES = {"Python": _COMMON, "SQL": f"{_COMMON}, duckdb, pyarrow, sqlglot.dialects.duckdb"}


class StreamStart:
    """Measures the time from the start of a process to its exit."""

    name = "streams-start"
    own_brokers = True
    figures = tuple(
        Figure(f"a run with --once for one record: {language}", "s", "synced", against="importing its libraries")
        for language in LIBRARIES
    )

    def __init__(self) -> None:
        self._stack = ExitStack()

    def close(self) -> None:
        self._stack.close()

    def warm_up(self, side: Side, scale: Scale) -> None:
        side.broker.directory.mkdir(parents=True, exist_ok=True)
        if side.name == "moldau":
            side.broker.configs |= DEVELOPMENT
            self._stack.enter_context(side.broker)
            side.make_topic("views", 1, "synced")
            producer = Producer({"bootstrap.servers": side.broker.bootstrap})
            producer.produce("views", b'{"page": "docs"}')
            producer.flush(30)
        for language in LIBRARIES:
            _run(side, language, f"{language}_warm")

    def measure(self, side: Side, scale: Scale, round_number: int) -> Measured:
        seconds = {
            figure: median(_run(side, language, f"{language}_{round_number}_{run}") for run in range(_RUNS))
            for figure, language in zip(self.figures, LIBRARIES, strict=True)
        }
        return Measured(seconds, Usage(sum(seconds.values()), 0.0))


def _run(side: Side, language: str, name: str) -> float:
    """Return the seconds that a new program takes, or for the peer, that its libraries take to import."""
    directory = side.broker.directory
    if side.name != "moldau":
        return _timed(directory, ["-c", f"import {LIBRARIES[language]}"])
    file, text = (f"{name}.sql", _SQL) if language == "SQL" else (f"{name}.py", _PYTHON)
    (directory / file).write_text(text.format(name=name))
    command = ["-m", "moldau", "streams", "run", file.replace(".py", ":app"), "--once", "-b", side.broker.bootstrap]
    return _timed(directory, [*command, "-X", f"state.dir={directory / 'state'}"], "(views: 1), written 1 ")


def _timed(directory: Path, arguments: list[str], expected: str = "") -> float:
    """Run Python and return its seconds. Raise ClientFailed unless it succeeds and prints `expected`."""
    begun = time.monotonic()
    done = subprocess.run([sys.executable, *arguments], cwd=directory, capture_output=True, text=True, check=False)
    if done.returncode or expected not in done.stderr:
        raise ClientFailed(f"{' '.join(arguments)} ended with {done.returncode}: {done.stderr}")
    return time.monotonic() - begun
