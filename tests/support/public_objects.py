"""The public classes and functions, for the check of their docstrings and for the Python reference."""

import functools
import importlib
import inspect
import re
import sys

PACKAGES = ("moldau.streams", "moldau.sql", "moldau.eventstore", "moldau.connect", "moldau.testing")
MODULES = (
    *PACKAGES,
    "moldau.eventstore.testing",
    "moldau.connect.converters",
    "moldau.connect.testing",
    "moldau.connect.transforms",
)
# Return annotations lead to the other classes, but these are imported only for type checkers, or only by pytest.
UNANNOTATED = {
    "moldau.streams.runtime.queries.table_views": ["TableView"],
    "moldau.testing.clients": ["ProducerFactory", "ConsumerFactory", "AdminFactory"],
    "moldau.testing.share_group": ["ShareGroup"],
    "moldau.testing.plugin": [
        f"moldau_{name}"
        for name in ("config", "broker", "topic", "faults", "producer", "consumer", "share_group", "admin")
    ],
}
INTERNAL = "For internal use."  # what such a member returns is not public
NOT_CONSTRUCTED = "Do not create it directly"  # the arguments of such a class are not public


def exported(module):
    if hasattr(module, "__all__"):
        return module.__all__
    own = [name for name, value in vars(module).items() if getattr(value, "__module__", None) == module.__name__]
    return [name for name in own if not name.startswith("_")]


def members(cls):
    """Yield the name, function and docstring of each public method and property that our packages define."""
    for name in dir(cls):
        owners = [base for base in cls.__mro__ if name in vars(base)]
        if (name.startswith("_") and name != "__call__") or not owners or not owners[0].__module__.startswith(PACKAGES):
            continue
        member = vars(owners[0])[name]
        if isinstance(member, property | functools.cached_property):
            function = member.fget if isinstance(member, property) else member.func
        else:
            function = member.__func__ if isinstance(member, classmethod) else member
        if inspect.isfunction(function):
            docstrings = (inspect.getdoc(vars(base)[name]) for base in owners)  # an override inherits the docstring
            yield f"{owners[0].__name__}.{name}", member, function, next(filter(None, docstrings), "")


def returned_classes(function):
    namespace = vars(sys.modules[function.__module__])
    values = (namespace.get(name) for name in re.findall(r"\w+", str(function.__annotations__.get("return"))))
    return [value for value in values if inspect.isclass(value) and value.__module__.startswith(PACKAGES)]


@functools.cache
def public_objects():
    """What the public modules export and what that returns, each with its public module, or None if it has none."""
    names = {module: exported(importlib.import_module(module)) for module in MODULES} | UNANNOTATED
    pending = [(getattr(importlib.import_module(module), name), module) for module in names for name in names[module]]
    objects = {}
    while pending:
        value, module = pending.pop(0)
        is_ours = getattr(value, "__module__", "").startswith("moldau")  # a type alias belongs to the standard library
        if not is_ours or value in objects:
            continue
        objects[value] = module if module in MODULES else None
        if inspect.isclass(value):
            functions = [function for _, _, function, docstring in members(value) if INTERNAL not in docstring]
        else:
            functions = [] if is_fixture(value) else [value]
        pending += [(returned, None) for function in functions for returned in returned_classes(function)]
    return objects


def is_fixture(value):
    """pytest passes the arguments of a fixture, so they are not public."""
    return value.__module__ == "moldau.testing.plugin"
