"""The commands of command_tour.txt, typed in their order. Most are the examples in the commands' help.

Every command ends with 0, and prints the lines shown below it. Only addresses and one path are replaced.
"""

from __future__ import annotations

import os
import re
import shlex
import signal
import subprocess
import sys
from contextlib import chdir
from pathlib import Path

import pytest

from moldau.core.config.broker_config import STANDARD_AUTHORIZER
from tests.support.brokers.ports import free_port
from tests.support.brokers.process import clean_environment
from tests.support.cli.in_process import run_with_files

TOUR = Path(__file__).with_name("command_tour.txt")
# A command in which a shell would interpret only quotes, and perhaps the redirection of its output.
PLAIN = re.compile(r"moldau ((?:[\w =:,./@-]|'[^']*')+)(?: > ([\w.]+))?")
FOLLOWS = "$ moldau consume orders"  # goes on until Ctrl-C


def examples(text: str) -> list[tuple[str, list[str]]]:
    """Each command of the tour, and the output that is shown for it."""
    found: list[tuple[str, list[str]]] = []
    for line in filter(None, text.splitlines()):
        if line.startswith("$ "):
            found.append((line, []))
        else:
            found[-1][1].append(line)
    return found


class Terminal:
    """Types commands into bash, in a directory of its own."""

    def __init__(self, directory: Path, settings: dict[str, str]) -> None:
        self.directory = directory
        tool = directory / "bin" / "moldau"
        tool.parent.mkdir()
        tool.write_text(f'#!/bin/sh\nexec {sys.executable} -m moldau "$@"\n')
        tool.chmod(0o755)
        self.environment = {
            **clean_environment(),
            **settings,
            "HOME": str(directory),
            "PATH": f"{tool.parent}{os.pathsep}{os.environ['PATH']}",
        }
        self.environment.pop("XDG_CONFIG_HOME", None)

    def start(self, command: str) -> subprocess.Popen[str]:
        """Begin a command, as the leader of its processes."""
        return subprocess.Popen(
            ["bash", "-c", command.removeprefix("$ ").replace("moldau ", "exec moldau ", 1)],
            cwd=self.directory,
            env=self.environment,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )

    def run(self, command: str) -> tuple[int, str, str]:
        """Exit code, output and messages of a command."""
        code = 0
        output = b""
        messages = ""
        for stage in command.removeprefix("$ ").split(" | "):
            code, output, messages = self._run_stage(stage, output)
            if code:
                break
        return code, output.decode(), messages

    def _run_stage(self, command: str, stdin: bytes) -> tuple[int, bytes, str]:
        if plain := PLAIN.fullmatch(command):
            with chdir(self.directory):
                code, output, messages = run_with_files(shlex.split(plain[1]), self.environment, stdin)
            if plain[2]:
                (self.directory / plain[2]).write_bytes(output)
            return code, output, messages
        done = subprocess.run(
            ["bash", "-c", command],
            cwd=self.directory,
            env=self.environment,
            input=stdin,
            capture_output=True,
            timeout=120,
            check=False,
        )
        return done.returncode, done.stdout, done.stderr.decode()


@pytest.mark.external
def test_the_commands_of_the_tour_run_as_shown(tmp_path: Path) -> None:
    port = free_port()
    metrics = free_port()
    text = TOUR.read_text()
    for there, here in {
        "0.0.0.0:9092": f"127.0.0.1:{port}",
        "localhost:9092": f"localhost:{port}",
        "/var/log/moldau": str(tmp_path / "audit"),
    }.items():
        text = text.replace(there, here)
    terminal = Terminal(
        tmp_path,
        {
            "MOLDAU_AUTHORIZER_CLASS_NAME": STANDARD_AUTHORIZER,
            "MOLDAU_OFFSETS_TOPIC_NUM_PARTITIONS": "1",
            "MOLDAU_GROUP_INITIAL_REBALANCE_DELAY_MS": "0",
            "MOLDAU_SUPER_USERS": "User:ANONYMOUS",
            "MOLDAU_AUDIT_DIR": str(tmp_path / "audit"),
            "MOLDAU_METRICS_LISTENER": f"127.0.0.1:{metrics}",
            "MOLDAU_BOOTSTRAP": f"localhost:{port}",
        },
    )
    (serve, _), *others = examples(text)
    broker = terminal.start(serve)
    assert broker.stderr is not None
    try:
        while "is ready" not in (line := broker.stderr.readline()):
            assert line, "the broker ended"
        problems = [problem for command, shown in others if (problem := problem_of(terminal, command, shown))]
    finally:
        broker.terminate()
        broker.communicate(timeout=60)
    assert problems == []
    assert len(others) > 70


def problem_of(terminal: Terminal, command: str, shown: list[str]) -> str:
    """What is wrong with an example; empty when it does what the tour says."""
    if command == FOLLOWS:
        following = terminal.start(command)
        assert following.stdout is not None
        following.stdout.readline()
        following.send_signal(signal.SIGINT)
        following.communicate(timeout=60)
        return "" if following.returncode == 130 else f"{command}: ended with {following.returncode}"
    code, output, messages = terminal.run(command)
    if code != 0:
        return f"{command}: ended with {code}\n{output}{messages}"
    missing = [line for line in shown if line not in output.splitlines()]
    return f"{command}: does not print {missing}, but\n{output}" if missing else ""
