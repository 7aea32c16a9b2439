"""Runs `moldau up` in the test process, with parts that follow a script and cost a hundredth of a second each."""

from __future__ import annotations

import asyncio
import json
import signal
import sys
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import asynccontextmanager, closing, contextmanager
from pathlib import Path

import pytest

from moldau.cli.common.platform_file import parse_platform, read_document
from moldau.cli.platform import log_output, resources, watch
from moldau.cli.platform.parts import part_process
from moldau.cli.platform.platform_run import PlatformRun
from moldau.cli.platform.ports import PortReservations
from moldau.cli.platform.state_dir import StateDirectory
from moldau.cli.platform.supervisor import PlatformSupervisor
from moldau.cli.platform.terminal_view import TerminalView
from moldau.cli.platform.wiring import WiredPlatform, wire
from moldau.client.pipeline.model import PipelineGraph
from tests.support.waiting import async_wait_until


class ScriptedPlatform:
    """A project in the current directory. There is no cluster: `graph` is what each sample of the pipeline shows."""

    def __init__(self) -> None:
        self.file = Path("platform.toml").absolute()
        self.graph = PipelineGraph()
        self._scripts: dict[str, object] = {}
        Path("scripts.json").write_text("{}")
        Path("journal.txt").touch()

    @property
    def journal(self) -> list[str]:
        """What the parts have done, such as `start broker`, and the requests of `up` to the cluster."""
        return Path("journal.txt").read_text().splitlines()

    @property
    def output(self) -> str:
        return Path("output.txt").read_text()

    def script(self, part: str, endings: Sequence[str] = (), stuck: str = "", **checked: object) -> None:
        """Set the fields of a part's `CheckResult`, and how its runs end. Without `endings`, it runs until SIGTERM.

        An ending is `finished`, `killed`, a line `error: ...`, or a notification `STATUS=...`. The last one repeats.
        With `stuck`, the part prints that line and never becomes ready.
        """
        self._scripts[part] = {"checked": checked, "endings": endings, "stuck": stuck}
        Path("scripts.json").write_text(json.dumps(self._scripts))

    async def shows(self, text: str, count: int = 1) -> None:
        await async_wait_until(lambda: self.output.count(text) >= count, text, state=lambda: self.output)

    @asynccontextmanager
    async def running(self, view: TerminalView | None = None) -> AsyncIterator[asyncio.Task[int]]:
        """Run it with --watch. At the end of the block it gets Ctrl-C, unless it has ended."""

        def load() -> WiredPlatform:
            return wire(parse_platform(self.file.name, read_document(self.file), (), {}), ports, watch=True)

        with closing(PortReservations()) as ports, StateDirectory((platform := load()).file.state, 1 << 20) as state:
            task = asyncio.create_task(PlatformRun(platform, state, view, once=False, watched=(self.file, load)).run())
            await asyncio.sleep(0)  # so that it handles signals
            try:
                yield task
            finally:
                if not task.done():
                    signal.raise_signal(signal.SIGINT)
                await task


@contextmanager
def scripted_platform(directory: Path) -> Iterator[ScriptedPlatform]:
    """Within this block, `moldau up` starts scripted parts, and `directory` is the current one."""

    def note(event: str) -> list[str]:
        with Path("journal.txt").open("a") as journal:
            journal.write(f"{event}\n")
        return []

    with pytest.MonkeyPatch.context() as patch, (directory / "output.txt").open("wb") as output:
        patch.chdir(directory)
        platform = ScriptedPlatform()
        script = str(Path(__file__).with_name("scripted_part.py"))
        patch.setattr(part_process, "_COMMAND", (sys.executable, "-I", "-S", script))
        patch.setattr(log_output, "_STANDARD_OUTPUT", output.fileno())
        patch.setattr(watch, "_POLL_S", 0.02)
        patch.setattr(PlatformSupervisor, "_sample", lambda *_: platform.graph)
        patch.setattr(resources, "topic_sizes", lambda _, topics: dict.fromkeys(topics, 0))
        patch.setattr(resources, "wait_for_transactions", lambda _, topics: note(f"wait for {' '.join(topics)}"))
        patch.setattr(
            resources, "apply_resources", lambda _, __, links, **___: note(" ".join(["apply", *sorted(links)]))
        )
        yield platform
