"""Reads the connectors for `connect preview` and `connect verify`.

They come from connector files, or from a platform file (the configuration of `moldau up`).
"""

from __future__ import annotations

import os
import sys
from collections.abc import Sequence
from contextlib import chdir
from pathlib import Path
from typing import TYPE_CHECKING

import click

from moldau.cli.common.errors import CliError, Exit
from moldau.cli.common.option_kinds import repeated_option
from moldau.cli.common.platform_socket import DEFAULT_FILE, platforms_in
from moldau.cli.common.profile_files import REGISTRY_VARIABLE
from moldau.core.base.defaults import SETTING
from moldau.core.base.errors import ConfigError

if TYPE_CHECKING:
    from moldau.connect.runtime.config_files import ConfigFiles

# A placeholder URL for a platform's stopped registry. A converter's settings are valid only with a URL, and the default
# URL could reach an unrelated registry.
_STOPPED_REGISTRY = "http://the-registry-is-not-running.invalid"

files_argument = click.argument("files", nargs=-1, type=click.Path(exists=True, dir_okay=False), metavar="[FILE]...")
connector_option = repeated_option(
    "--connector", "names", metavar="NAME", help="Use only this connector; may be repeated."
)


def read_connectors(files: Sequence[str], names: Sequence[str]) -> ConfigFiles:
    """Return the worker's settings and the named connectors, by default all connectors.

    Raise CliError or ConfigError if a file or a name is invalid.

    If the file is a configuration of `moldau up`, the command also switches to that file's folder and schema registry.
    It then behaves like the worker that `moldau up` starts.
    """
    from moldau.connect.runtime import config_files

    if not files and not os.path.isfile(DEFAULT_FILE):
        raise CliError(f"this folder has no {DEFAULT_FILE}", hint="name the connectors' files", code=Exit.USAGE)
    if not files:
        configs = _enter_platform(Path(DEFAULT_FILE))
    elif len(files) == 1 and _is_platform(Path(files[0])):
        configs = _enter_platform(Path(files[0]))
    else:
        configs = config_files.read({name: Path(name).read_bytes() for name in files})
    sys.path.insert(0, os.getcwd())  # make the user's own connectors and transforms importable
    by_name = {connector["name"]: connector for connector in configs.connectors}
    if unknown := [name for name in names if name not in by_name]:
        hint = f"the connectors are: {', '.join(by_name) or 'none'}"
        raise CliError(f"there is no connector {unknown[0]}", hint=hint, code=Exit.USAGE)
    return configs._replace(connectors=[by_name[name] for name in by_name if not names or name in names])


def _is_platform(path: Path) -> bool:
    """Return whether a file is a platform file with a [connect] section."""
    from moldau.cli.common.platform_file import read_document

    try:
        section = read_document(path).get("connect")
    except ConfigError:
        return False
    # Rule out a worker's TOML file. Its setting connect.protocol also parses as a table `connect`.
    return isinstance(section, dict) and "protocol" not in section


def _enter_platform(path: Path) -> ConfigFiles:
    """Return a platform's worker settings and connectors, and switch the command to its folder and registry."""
    from moldau.cli.common.platform_file import parse_platform, read_document
    from moldau.connect.runtime.config_files import ConfigFiles

    context = click.get_current_context()
    document = read_document(path)
    context.with_resource(chdir(path.parent))
    platform = parse_platform(path.name, document, (), os.environ)
    sections = {section.name: section.values for section in platform.sections}
    running = {Path(instance.file).name: instance.addresses for instance in platforms_in(Path.cwd())}
    addresses = running.get(path.name, {})
    if "registry" in document and not os.environ.get(REGISTRY_VARIABLE):
        os.environ[REGISTRY_VARIABLE] = platform.registry_url or addresses.get("registry", _STOPPED_REGISTRY)
        context.call_on_close(lambda: os.environ.pop(REGISTRY_VARIABLE, None))
    shared = ("key.converter", "value.converter", "config.providers", "consumer.", SETTING)
    worker = {key: value for key, value in sections.get("connect", {}).items() if key.startswith(shared)}
    if platform.defaults:
        worker.setdefault(SETTING, platform.defaults)
    # Use the file's external cluster if the platform is stopped. A running platform is found later, through its socket.
    if platform.bootstrap and not addresses:
        worker["bootstrap.servers"] = platform.bootstrap
    return ConfigFiles(worker, [dict(settings) for settings in platform.connectors.values()])
