"""Works out how to invoke `moldau` in the user's shell, where its virtual environment may not be active.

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
    """What to type in this terminal: `moldau`, `.venv/bin/moldau` or `.venv/bin/python -m moldau`.

    With `anywhere` it also works in another directory.
    """
    typed = Path(sys.argv[0])
    if typed.name not in (NAME, "__main__.py"):
        return NAME  # run by another program
    if _is_ours(shutil.which(NAME)):
        return NAME
    if typed.name == NAME:
        return _from_home(typed.absolute()) if anywhere else shlex.quote(str(typed))
    return f"{_interpreter(anywhere)} -m {NAME}"


def python_command(*, anywhere: bool = False) -> str:
    """What to type for the interpreter that has Moldau and its extras."""
    found = shutil.which("python")
    is_ours = found is not None and Path(found).parent.resolve() == Path(sys.executable).parent.resolve()
    return "python" if is_ours else _interpreter(anywhere)


def _interpreter(anywhere: bool) -> str:
    return _from_home(Path(sys.executable)) if anywhere else shlex.quote(_from_here(sys.executable))


def with_invocation(text: str) -> str:
    """Rewrite the commands in a hint (`moldau ...` in backticks) so that they work in this terminal."""
    return text.replace(f"`{NAME} ", f"`{command_prefix()} ")


def activation_command() -> str:
    """The shell command that makes `moldau` available in a new terminal; empty if none is needed."""
    folder = Path(sys.prefix) / "bin"
    paths = os.environ.get("PATH", os.defpath).split(os.pathsep)
    elsewhere = os.pathsep.join(each for each in paths if Path(each) != folder)
    if sys.prefix == sys.base_prefix or _is_ours(shutil.which(NAME, path=elsewhere)):
        return ""
    script = folder / "activate"
    if script.is_file():
        return f"source {_from_home(script)}"
    return f"alias {NAME}={_from_home(folder / NAME)}"


def _is_ours(found: str | None) -> bool:
    """Whether the executable, after following links, belongs to the running environment."""
    return found is not None and Path(found).resolve().parent == Path(sys.prefix).resolve() / "bin"


def _from_here(path: str) -> str:
    here = f"{os.getcwd()}{os.sep}"
    return path.removeprefix(here)


def _from_home(path: Path) -> str:
    """The path quoted for a shell, with ~ for the home directory outside of the quotes."""
    home = Path.home()
    if path.is_relative_to(home):
        return f"~/{shlex.quote(str(path.relative_to(home)))}"
    return shlex.quote(str(path))
