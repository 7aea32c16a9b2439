"""Types a page's commands into bash, and compares what they print with what the page shows."""

import os
import re
import signal
import subprocess
import time
from dataclasses import dataclass, field
from pathlib import Path

from tests.support.waiting import wait_until

PATIENCE_S = float(os.environ.get("SAMPLE_TIMEOUT", "180"))
# Everything is installed already. The environment is saved, so that `cd` and `export` reach the next command.
PRELUDE = "set -a -o pipefail; pip() { :; }; trap 'env -0 >\"$0\"' EXIT\n"


@dataclass
class Command:
    text: str
    shown: list[str] = field(default_factory=list)


def commands_of(block):
    """The commands of a `console` block, each with the lines below it."""
    commands = []
    for line in block.splitlines():
        if commands and commands[-1].text.endswith("\\"):
            commands[-1].text += f"\n{line}"
        elif line.startswith("$ "):
            commands.append(Command(line[2:]))
        else:
            assert commands, "a console block starts with `$ `"
            commands[-1].shown.append(line)
    return commands


def missing_line(shown, output):
    """The first shown line that the output lacks at its place, or None. Runs of spaces count as one."""
    remaining = (" ".join(line.split()) for line in output.splitlines())
    for line in shown:
        if line.strip() not in ("", "..."):
            pattern = ".*".join(re.escape(" ".join(part.split())) for part in line.split("..."))
            if not any(re.fullmatch(pattern, printed) for printed in remaining):
                return line
    return None


class Job:
    """One run of a command."""

    def __init__(self, command, log):
        self.command = command
        self.log = log
        self.saved_environment = log.with_suffix(".env")
        with log.open("wb") as output:
            self.process = subprocess.Popen(
                ["bash", "-c", PRELUDE + command.text, self.saved_environment],
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                start_new_session=True,
            )

    def missing_line(self):
        return missing_line(self.command.shown, self.log.read_text(errors="replace"))

    def transcript(self):
        return f"$ {self.command.text}\n{self.log.read_text(errors='replace')[-8000:]}"

    def wait(self):
        try:
            return self.process.wait(PATIENCE_S)
        except subprocess.TimeoutExpired:
            raise AssertionError(f"this did not end:\n{self.transcript()}") from None


class Shell:
    """The reader's terminals. They share this process's folder and environment, as the Python samples do."""

    def __init__(self, logs: Path, *, verbose=False):
        self.background = []
        self._logs = logs
        self._verbose = verbose
        self._jobs = []

    def run(self, command, *, fails=False, repeat=False):
        deadline = time.monotonic() + PATIENCE_S
        while True:
            job = self._start(command)
            status = job.wait()
            missing = job.missing_line()
            if bool(status) == fails and missing is None:
                break
            problem = f"exit code {status}" + (f", and no line {missing!r}" if missing else "")
            if not repeat or time.monotonic() > deadline:
                raise AssertionError(f"{problem}:\n{job.transcript()}")
            time.sleep(1)
        self._show(job)
        variables = dict(entry.split("=", 1) for entry in job.saved_environment.read_text().split("\0") if entry)
        os.environ.clear()
        os.environ.update({name: value for name, value in variables.items() if not name.startswith("BASH_FUNC_")})
        os.chdir(variables["PWD"])

    def run_in_background(self, command):
        job = self._start(command)
        self.background.append(job)
        wait_until(
            lambda: job.missing_line() is None or job.process.poll() is not None,
            f"`{command.text}` prints its lines",
            state=lambda: f"no line {job.missing_line()!r}",
            timeout_s=PATIENCE_S,
        )
        assert (missing := job.missing_line()) is None, f"`{command.text}` ended without the line {missing!r}"

    def interrupt(self, terminal=-1):
        """Press Ctrl-C in a terminal, by default in the newest."""
        job = self.background[terminal]
        assert job.process.poll() is None, f"this ended by itself:\n{job.transcript()}"
        os.killpg(job.process.pid, signal.SIGINT)
        status = job.wait()
        assert status in (0, 130, -signal.SIGINT), f"exit code {status} after Ctrl-C:\n{job.transcript()}"
        self._show(self.background.pop(terminal))

    def close(self):
        """Kill the commands that a failed page has left running."""
        for job in self._jobs:
            if job.process.poll() is None:
                os.killpg(job.process.pid, signal.SIGKILL)
                job.process.wait()

    def _start(self, command):
        self._jobs.append(Job(command, self._logs / f"{len(self._jobs)}.log"))
        return self._jobs[-1]

    def _show(self, job):
        if self._verbose:
            print(job.transcript(), flush=True)
