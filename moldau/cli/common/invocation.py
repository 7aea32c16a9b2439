"""Works out how to invoke `moldau` in the user's shell. The virtual environment may not be active there.

Hints contain commands as `moldau ...`; they are rewritten so that they can be pasted.
"""

from __future__ import annotations

import os
import shlex
import shutil
import sys
from pathlib import Path

NAME = "moldau"


def command_prefix(*, anywhere: bool = False) -> str:
    """Return the command that runs Moldau in this terminal, such as `moldau` or `.venv/bin/moldau`.

    With `anywhere`, the command also works from another directory.
    """
    typed = Path(sys.argv[0])
    if typed.name not in (NAME, "__main__.py"):
        return NAME  # another program has imported Moldau, so sys.argv describes that program
    if _is_ours(shutil.which(NAME)):
        return NAME
    if typed.name == NAME:
        return _from_home(typed.absolute()) if anywhere else shlex.quote(str(typed))
    return f"{_interpreter(anywhere)} -m {NAME}"


def python_command(*, anywhere: bool = False) -> str:
    """Return the shell command for the Python interpreter in which Moldau is installed."""
    on_path = shutil.which("python")
    is_ours = on_path is not None and Path(on_path).parent.resolve() == Path(sys.executable).parent.resolve()
    return "python" if is_ours else _interpreter(anywhere)


def _interpreter(anywhere: bool) -> str:
    """Return the shell-quoted path of this interpreter. With `anywhere`, it works from any directory."""
    return _from_home(Path(sys.executable)) if anywhere else shlex.quote(_from_here(sys.executable))


def with_invocation(text: str) -> str:
    """Rewrite the commands in a hint (`moldau ...` in backticks) so that they work in this terminal."""
    return text.replace(f"`{NAME} ", f"`{command_prefix()} ")


def activation_command() -> str:
    """Return the shell command that makes `moldau` available in a new terminal.

    Return "" if no such command is needed.
    """
    folder = Path(sys.prefix) / "bin"
    paths = os.environ.get("PATH", os.defpath).split(os.pathsep)
    elsewhere = os.pathsep.join(path for path in paths if Path(path) != folder)
    if sys.prefix == sys.base_prefix or _is_ours(shutil.which(NAME, path=elsewhere)):
        return ""
    script = folder / "activate"
    if script.is_file():
        return f"source {_from_home(script)}"
    return f"alias {NAME}={_from_home(folder / NAME)}"


def _is_ours(executable: str | None) -> bool:
    """Return whether the executable, after following links, belongs to the running Python environment."""
    return executable is not None and Path(executable).resolve().parent == Path(sys.prefix).resolve() / "bin"


def _from_here(path: str) -> str:
    """Return the path relative to the current directory if it is inside it, and otherwise unchanged."""
    here = f"{os.getcwd()}{os.sep}"
    return path.removeprefix(here)


def _from_home(path: Path) -> str:
    """Quote a path for a shell, abbreviating the home directory as an unquoted ~."""
    home = Path.home()
    if path.is_relative_to(home):
        return f"~/{shlex.quote(str(path.relative_to(home)))}"
    return shlex.quote(str(path))
