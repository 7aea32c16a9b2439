"""Runs `moldau up` for the examples' run.py scripts."""

from __future__ import annotations

import ctypes
import json
import os
import re
import signal
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

_PR_SET_PDEATHSIG = 1


class RunningPlatform:
    """A `moldau up` process. Its output goes to standard error."""

    def __init__(self, process: subprocess.Popen[str], data: Path) -> None:
        self.process = process
        self._data = data
        self._lines: list[str] = []
        self._changed = threading.Condition()
        self._has_ended = False
        threading.Thread(target=self._forward, daemon=True).start()

    def wait_for(self, pattern: str) -> re.Match[str]:
        """The first match in its output."""
        with self._changed:
            while not (found := re.search(pattern, "".join(self._lines), re.MULTILINE)):
                if self._has_ended:
                    raise SystemExit("moldau up has ended; see the error above")
                self._changed.wait()
            return found

    def addresses(self) -> dict[str, str]:
        """The address of each part, once all are ready."""
        self.wait_for("^ready")
        return json.loads((self._data / "addresses.json").read_text())

    def wait(self, timeout_s: float | None = None) -> None:
        """Wait for its end, at most `timeout_s`. Exits if it has failed."""
        with self._changed:
            if self._changed.wait_for(lambda: self._has_ended, timeout_s) and self.process.wait():
                raise SystemExit(self.process.returncode)

    def _forward(self) -> None:
        for line in self.process.stdout:
            sys.stderr.write(line)
            with self._changed:
                if len(self._lines) < 1000:  # only the start is searched
                    self._lines.append(line)
                self._changed.notify_all()
        with self._changed:
            self._has_ended = True
            self._changed.notify_all()


@contextmanager
def moldau_up(
    folder: Path, data: Path, *flags: str, settings: dict[str, str | None] | None = None, **variables: str
) -> Iterator[RunningPlatform]:
    """Run the folder's platform.toml until the block ends, or until Ctrl-C or SIGTERM, which end the block quietly.

    `settings` override keys of the file, unless they are None. `variables` are added to the environment.
    """
    overrides = [f"--set={key}={value}" for key, value in (settings or {}).items() if value is not None]
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    prctl = ctypes.CDLL(None).prctl if sys.platform == "linux" else None
    process = subprocess.Popen(
        [sys.executable, "-m", "moldau", "up", str(folder / "platform.toml"), *flags, *overrides],
        env={**os.environ, "PLATFORM_DATA": str(data.absolute()), **variables},
        stdout=subprocess.PIPE,
        text=True,
        errors="replace",
        start_new_session=True,  # Ctrl-C reaches it only once, from here
        preexec_fn=prctl and (lambda: prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)),  # kill -9 ends it too
    )
    platform = RunningPlatform(process, data)
    try:
        yield platform
    except KeyboardInterrupt:
        pass
    finally:
        process.terminate()
        platform.wait()
