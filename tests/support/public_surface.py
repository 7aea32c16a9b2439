"""Prints, as JSON, the public names, parameters, commands and flags of whichever Moldau is on the path.

It runs against earlier commits too, so it imports nothing private except the root of the command line.
"""

import enum
import importlib
import inspect
import json
import sys

import click

PACKAGES = (
    "moldau",
    "moldau.testing",
    "moldau.connect",
    "moldau.connect.testing",
    "moldau.connect.transforms",
    "moldau.streams",
    "moldau.eventstore",
    "moldau.eventstore.testing",
)


def parameters(function):
    """[name, position or None, required] of each parameter."""
    if isinstance(function, enum.EnumMeta):  # its signature depends on the version of Python
        return []
    try:
        found = inspect.signature(function).parameters.values()
    except (TypeError, ValueError):
        return []
    named = [each for each in found if each.kind not in (each.VAR_POSITIONAL, each.VAR_KEYWORD)]
    return [
        [each.name, None if each.kind is each.KEYWORD_ONLY else position, each.default is each.empty]
        for position, each in enumerate(named)
    ]


def exported(module):
    if hasattr(module, "__all__"):
        return module.__all__
    own = [name for name, value in vars(module).items() if getattr(value, "__module__", None) == module.__name__]
    return [name for name in own if not name.startswith("_")]


def members(cls):
    """Return the names of a class's members, except those that depend on the version of Python."""
    bases = [base for base in cls.__mro__ if base.__module__.partition(".")[0] not in sys.stdlib_module_names]
    return [name for name in dir(cls) if any(name in vars(base) for base in bases)]


def python_names():
    names = {}
    for package in PACKAGES:
        try:
            module = importlib.import_module(package)
        except ModuleNotFoundError:
            continue
        for name in exported(module):
            value = getattr(module, name)
            names[f"{package}.{name}"] = parameters(value) if callable(value) else []
            for member in members(value) if inspect.isclass(value) else ():
                if not member.startswith("_"):
                    inner = getattr(value, member, None)
                    names[f"{package}.{name}.{member}"] = parameters(inner) if inspect.isfunction(inner) else []
    return names


def commands(command, path):
    context = click.Context(command)
    options = [each for each in command.params if isinstance(each, click.Option)]
    found = [path, *(f"{path} {flag}" for each in options for flag in (*each.opts, *each.secondary_opts))]
    for name in command.list_commands(context) if isinstance(command, click.Group) else ():
        found += commands(command.get_command(context, name), f"{path} {name}")
    return found


def surface():
    main = importlib.import_module("moldau.cli.main")
    (root,) = (value for value in vars(main).values() if isinstance(value, click.Group))
    return {"file": main.__file__, "names": python_names(), "commands": commands(root, "moldau")}


if __name__ == "__main__":
    print(json.dumps(surface()))
