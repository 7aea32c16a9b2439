"""Builds the pip command that error messages suggest when an optional dependency is missing."""

from __future__ import annotations

import re
import shlex
import sys

_EXTRA = re.compile(r"""extra\s*==\s*["']([^"']+)["']""")


def install_command(*extras: str) -> str:
    """Return a command that installs the packages of `extras` into the running interpreter's environment.

    The command lists the packages instead of `moldau[extra]`. Moldau is not on a package index, so that name could
    install someone else's code.
    """
    from importlib import metadata  # imported late, because it is slow and only errors need it

    try:
        declared = metadata.requires("moldau") or []
    except metadata.PackageNotFoundError:
        declared = []
    split = (requirement.partition(";") for requirement in declared)
    packages = [package.strip() for package, _, marker in split if set(extras) & set(_EXTRA.findall(marker))]
    pip = [sys.executable, "-m", "pip", "install"]
    if not packages:
        names = ",".join(extras)
        return f"{shlex.join([*pip, f'.[{names}]'])} (in a checkout of Moldau)"
    return shlex.join([*pip, *dict.fromkeys(packages)])
