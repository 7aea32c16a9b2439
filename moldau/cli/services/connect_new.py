"""`moldau connect new`: writes a connector package from `connector_templates/`."""

from __future__ import annotations

import re
import shlex
from importlib.util import find_spec
from pathlib import Path
from string import Template

import click

from moldau.cli.common.errors import CliError, Exit
from moldau.cli.common.invocation import command_prefix, python_command
from moldau.cli.common.project_files import write_project

_TEMPLATES = Path(__file__).with_name("connector_templates")


@click.command()
@click.argument("kind", type=click.Choice(["source", "sink"]))
@click.argument("name")
@click.argument("directory", required=False, type=click.Path(file_okay=False, path_type=Path))
def new(kind: str, name: str, directory: Path | None) -> None:
    """Write a package with a working connector and its contract tests.

    After `pip install`, every worker finds the connector by its name. The default DIRECTORY is the package's name.

    \b
    Example:
      moldau connect new source weather
    """
    if not re.fullmatch(r"[A-Za-z][A-Za-z0-9]*([-_][A-Za-z0-9]+)*", name):
        raise CliError(f"{name!r} is not a name such as weather or open-meteo", code=Exit.USAGE)
    words = re.split(r"[-_]", name)
    words = [*words[:-1], kind] if len(words) > 1 and words[-1].lower() == kind else [*words, kind]
    module = "_".join(words).lower()
    package = "-".join(words).lower()
    class_name = "".join(word[0].upper() + word[1:] for word in words)
    _require_free(module, class_name)
    directory = directory or Path(package)
    sources = {
        "pyproject.toml": "pyproject.toml.in",
        f"{module}.py": f"{kind}.py.in",
        f"test_{module}.py": f"test_{kind}.py.in",
        "connector.json": f"{kind}.json.in",
    }
    names = {"module": module, "package": package, "Class": class_name}
    files = {
        path: Template((_TEMPLATES / source).read_text("utf-8")).substitute(names).encode()
        for path, source in sources.items()
    }
    write_project(directory, files, f"name a new directory: `moldau connect new {kind} {name} DIRECTORY`")
    python = python_command(anywhere=True)
    moldau = command_prefix(anywhere=True)
    steps = [
        f"cd {shlex.quote(str(directory))}",
        f"{python} -m pip install -e . pytest",
        f"{python} -m pytest",
        f"{moldau} connect run connector.json",
    ]
    click.echo("\n  ".join(["\nNext:", *steps]))


def _require_free(module: str, class_name: str) -> None:
    """Raise CliError if a built-in connector has the class name, or an installed module has the module name."""
    from moldau.connect.runtime.plugins import BUILT_IN

    if any(class_name in (plugin.name, *plugin.aliases) for plugin in BUILT_IN):
        raise CliError(f"{class_name} is a built-in connector; choose another name", code=Exit.USAGE)
    if find_spec(module) is not None:
        raise CliError(f"a module named {module} is already installed; choose another name", code=Exit.USAGE)
