"""The frame of the command line: what is imported when, what errors look like, which exit codes there are."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Iterator

import click
import pytest

from moldau import __version__
from moldau.cli import main
from moldau.cli.common.errors import CliError, Exit
from moldau.cli.main import COMMANDS, cli, run
from moldau.core.base.errors import ConfigError, StorageError
from tests.support.brokers.ports import refusing_port

# What `moldau version` and `moldau --help` have no time for (250 ms in all).
HEAVY = ("confluent_kafka", "rich", "asyncio", "uvloop", "msgspec", "cramjam", "moldau.core.server", "moldau.core.log")


@pytest.mark.slow
@pytest.mark.parametrize("arguments", [["version"], ["--help"], ["serve", "--help"]])
def test_light_commands_import_nothing_heavy(arguments: list[str]) -> None:
    heavy = [name for name in HEAVY if name != "moldau.core.server" or arguments[:1] != ["serve"]]
    code = (
        "import sys\n"
        "from moldau.cli.main import run\n"
        f"run({arguments!r})\n"
        f"loaded = [name for name in {heavy!r} if name in sys.modules]\n"
        "sys.exit(f'loaded {loaded}' if loaded else 0)\n"
    )
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, timeout=60)
    assert done.returncode == 0, done.stderr


@pytest.mark.parametrize("name", list(COMMANDS))
def test_the_tree_leads_to_each_command(name: str) -> None:
    command = cli.get_command(click.Context(cli), name)
    assert command is not None
    assert command.name == name
    assert command.help


def test_help_lists_every_command(capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["--help"]) == Exit.OK
    shown = capsys.readouterr().out
    assert all(f"  {name}" in shown for name in COMMANDS)


def test_each_command_is_under_exactly_one_heading() -> None:
    assert sorted(name for names in main.COMMAND_GROUPS.values() for name in names) == sorted(COMMANDS)


@pytest.mark.parametrize(
    ("typed", "meant"),
    [
        ("topics", "topic"),
        ("topic lsit", "topic list"),
        ("user token rnew", "user token renew"),
        ("ps", "status"),
        ("connect list", "connector list"),
        ("help", "--help"),
    ],
)
def test_a_mistyped_command_gets_a_suggestion(typed: str, meant: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert run(typed.split()) == Exit.USAGE
    assert f"Did you mean 'moldau {meant}'?" in capsys.readouterr().err


def test_the_version_flag_prints_the_version(capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["--version"]) == Exit.OK
    assert capsys.readouterr().out == f"moldau {__version__}\n"


@pytest.mark.parametrize(
    "arguments", [["nope"], ["topic", "nope"], ["topic", "create"], ["version", "--output", "xml"], ["-Z"], []]
)
def test_wrong_usage_exits_with_2_and_prints_to_stderr(
    arguments: list[str], capsys: pytest.CaptureFixture[str]
) -> None:
    assert run(arguments) == Exit.USAGE
    shown = capsys.readouterr()
    assert shown.out == ""
    assert "Usage: moldau" in shown.err


@pytest.mark.parametrize(
    ("error", "code", "shown"),
    [
        (CliError("gone", hint="look", code=Exit.NOT_FOUND), 3, "error: gone\nhint: look\n"),
        (ConfigError("bad value"), 2, "error: bad value\n"),
        (StorageError("no disk"), 1, "error: no disk\n"),
        (PermissionError(13, "Permission denied", "/x"), 1, "error: [Errno 13] Permission denied: '/x'\n"),
        (KeyboardInterrupt(), 130, "\n"),
        (click.Abort(), 130, "\n"),
    ],
)
def test_each_error_has_its_message_and_exit_code(
    error: BaseException, code: int, shown: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def fail(*_args: object, **_kwargs: object) -> None:
        raise error

    monkeypatch.setattr(main.cli, "main", fail)
    assert run(["version"]) == code
    assert capsys.readouterr().err == shown


def test_ctrl_c_ends_the_line_once(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
    """Click does it for a command that was interrupted, and nobody for a question that was."""

    @click.command()
    @click.option("--ask", is_flag=True)
    def interrupted(ask: bool) -> None:
        raise click.Abort if ask else KeyboardInterrupt

    monkeypatch.setattr("moldau.cli.version.version", interrupted)
    for arguments in ([], ["--ask"]):
        assert run(["version", *arguments]) == Exit.INTERRUPTED
        assert capsys.readouterr().err == "\n"


def test_a_bug_prints_one_line_and_a_traceback_only_on_request(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setitem(main.COMMANDS, "version", ("moldau.cli.version", "gone", ""))
    assert run(["version"]) == Exit.ERROR
    first, second = capsys.readouterr().err.splitlines()
    assert first.startswith("error: this is a bug in moldau: AttributeError: ")
    assert "(cli/main.py:" in first
    assert "MOLDAU_TRACEBACK=1" in second

    monkeypatch.setenv("MOLDAU_TRACEBACK", "1")
    run(["version"])
    assert "Traceback" in capsys.readouterr().err

    monkeypatch.delenv("MOLDAU_TRACEBACK")
    monkeypatch.setitem(main.COMMANDS, "serve", ("moldau.cli.broker.serve", "gone", ""))
    run(["serve"])
    assert "Traceback" in capsys.readouterr().err, "a broker's log"


def test_ctrl_c_while_modules_load_shows_no_traceback() -> None:
    code = (
        "import os, signal, sys\n"
        "class Interrupting:\n"
        "    def find_spec(self, name, path, target=None):\n"
        "        if name == 'click': os.kill(os.getpid(), signal.SIGINT)\n"
        "sys.meta_path.insert(0, Interrupting())\n"
        "from moldau.__main__ import main\n"
        "main()\n"
    )
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, timeout=60)
    assert (done.returncode, done.stderr) == (-signal.SIGINT, b"")


@pytest.mark.parametrize("closed", [["stdin"], ["stdout"], ["stderr"], ["stdin", "stdout", "stderr"]], ids="-".join)
def test_streams_may_be_closed(closed: list[str], monkeypatch, capsys) -> None:
    def use_all_streams(_arguments: list[str]) -> int:
        assert "stdin" not in closed or sys.stdin.buffer.read() == b""
        sys.stdout.write("out")
        sys.stderr.write("err")
        return 7

    with monkeypatch.context() as patch:
        patch.setattr(main, "run", use_all_streams)
        for name in closed:
            patch.setattr(sys, name, None)  # as Python does after `<&-`
        with pytest.raises(SystemExit, match="7"):
            main.main()
        for name in closed:
            getattr(sys, name).close()
    assert capsys.readouterr() == ("" if "stdout" in closed else "out", "" if "stderr" in closed else "err")


@pytest.mark.prove
def test_a_process_without_standard_streams_exits_with_its_commands_code() -> None:
    with refusing_port() as port:
        command = f'"{sys.executable}" -m moldau produce orders -b 127.0.0.1:{port} <&- >&- 2>&-'
        assert subprocess.run(["sh", "-c", command], timeout=60).returncode == Exit.TIMEOUT


@pytest.mark.slow
def test_unbuffered_output_that_is_cut_short_fails(tmp_path) -> None:
    # Without -B the limit would also cut the bytecode files that all other tests load.
    command = f'ulimit -f 1; "{sys.executable}" -B -u -m moldau config reference >{tmp_path}/out'
    done = subprocess.run(["sh", "-c", command], capture_output=True, text=True, timeout=60)
    assert done.returncode == Exit.ERROR
    assert "File too large" in done.stderr


def test_an_unexpected_end_of_file_is_not_taken_for_ctrl_c(capsys) -> None:
    @click.command()
    def load() -> None:
        raise EOFError("marshal data too short")

    assert run([], load) == Exit.ERROR
    assert "marshal data too short" in capsys.readouterr().err


@pytest.mark.slow
def test_help_pages_contain_no_backspace_markers() -> None:
    def pages(command: click.Command, path: str) -> Iterator[tuple[str, str]]:
        context = click.Context(command, info_name=path)
        yield path, command.get_help(context)
        if isinstance(command, click.Group):
            for name in command.list_commands(context):
                child = command.get_command(context, name)
                assert child is not None
                yield from pages(child, f"{path} {name}")

    assert [path for path, text in pages(cli, "moldau") if "\\b" in text or "\b" in text] == []


def test_a_reader_that_goes_away_ends_it_quietly() -> None:
    reader, writer = os.pipe()
    os.close(reader)
    command = [sys.executable, "-m", "moldau", "version"]
    done = subprocess.run(command, stdout=writer, stderr=subprocess.PIPE, timeout=60)
    os.close(writer)
    assert (done.returncode, done.stderr) == (Exit.ERROR, b"")


@pytest.mark.parametrize(("typed", "advice"), [("stop", "Ctrl-C"), ("up -d", "foreground"), ("-b 1 topic", "after")])
def test_habits_from_other_tools_get_advice(typed: str, advice: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert run(typed.split()) == Exit.USAGE
    assert advice in capsys.readouterr().err
