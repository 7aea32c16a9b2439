"""Detects stored events that would decode differently on each read.

This happens if a missing field is filled by a varying default factory, such as `uuid4` or `date.today`. A factory
varies if two calls give different results, or if its code refers to a clock, randomness, the environment or a context
variable.

Values that come from validators or `__post_init__`, and defaults that are computed at import, are not detected.
"""

from __future__ import annotations

import contextlib
import contextvars
import dataclasses
import dis
import functools
import inspect
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from types import CodeType
from typing import Any, NamedTuple

import msgspec

from moldau.eventstore.events.read_back import difference
from moldau.worker.class_fields import ATOMS, annotation_parts, is_pydantic, resolved_fields

_CONSTANT = (list, dict, set, frozenset, tuple, bytearray, *ATOMS)
# These methods and modules reveal a default factory whose result varies. Calling the factory twice is not a sufficient
# test: `date.today` would return the same value.
_CLOCK_METHODS = frozenset({"now", "utcnow", "today"})
_VARYING_MODULES = frozenset({"time", "random", "secrets", "os", "posix", "socket", "_socket", "getpass", "platform"})


class _Watched(NamedTuple):
    """A field to check for default factories.

    The factory may belong to the field itself, or to a nested object. `keys` holds the field's possible names in JSON.
    """

    name: str
    keys: tuple[Any, ...]
    factory: Callable[..., Any] | None


def has_factories(annotation: Any) -> bool:
    """Return whether a type has, at any depth, a default factory that might vary.

    No factory is called, because it may have side effects.
    """
    return any(isinstance(part, type) and _factories(part) for part in annotation_parts(annotation, set(), deep=True))


def varying_default(event: Any, tree: Any) -> str | None:
    """Return `Class.name` of a field that was filled by a varying default factory, or None.

    `tree` is the parsed JSON that the event was decoded from, or None if that is unknown.
    """
    supplied = getattr(event, "__pydantic_fields_set__", tree)
    needed = _needed_keys(event.__class__) if isinstance(supplied, set | dict) else None
    if needed and not needed.difference(supplied):
        return None
    pending = [(event, tree)]
    while pending:
        value, tree = pending.pop()
        watched = _watched(value.__class__)
        if watched is None:
            pending += _items(value, tree)
            continue
        members = tree if type(tree) is dict else None
        if type(tree) is list:
            members = dict(enumerate(tree))
        # These are the fields that pydantic did not fill with defaults. Fields set by validators are included.
        supplied = getattr(value, "__pydantic_fields_set__", None)
        for name, keys, factory in watched:
            present = members is None
            inner = None if keys else tree
            for key in keys:
                if members and key in members:
                    present = True
                    inner = members[key]
            if present if supplied is None else name in supplied:
                if type(member := getattr(value, name, None)) not in ATOMS:
                    pending.append((member, inner))
            elif factory is not None and _varies(value, name, factory):
                return f"{type(value).__name__}.{name}"
    return None


def _items(value: Any, tree: Any) -> Iterable[tuple[Any, Any]]:
    """Pair each item of a collection with its parsed JSON from `tree`. Unknown JSON is given as None."""
    if isinstance(value, str | bytes) or not isinstance(value, Collection):
        return ()
    if isinstance(value, Mapping):
        if isinstance(tree, dict) and value.keys() <= tree.keys():
            return [(item, tree[key]) for key, item in value.items()]
        value, tree = value.values(), list(tree.values()) if isinstance(tree, dict) else None
    if isinstance(value, set | frozenset) and isinstance(tree, list):
        # A set loses the order of the JSON array, so its items cannot be paired by position. Instead, take one item of
        # each class, and pair it with every JSON element of that class.
        samples = {type(item): item for item in value}.values()
        pairs = [(item, node) for item in samples for node in tree if len(samples) == 1 or _has_tag_of(item, node)]
        return [*pairs, *((item, None) for item in value)]
    if isinstance(tree, list) and len(tree) == len(value):
        return zip(value, tree, strict=True)
    return [(item, None) for item in value]


def _has_tag_of(value: Any, tree: Any) -> bool:
    config = getattr(value, "__struct_config__", None)
    return config is not None and isinstance(tree, dict) and tree.get(config.tag_field) == config.tag


@functools.lru_cache(maxsize=4096)
def _watched(kind: Any) -> tuple[_Watched, ...] | None:
    """Return a class's fields that may use default factories. Return None for a type without fields."""
    if (fields := resolved_fields(kind)) is None:
        return None
    factories = _factories(kind)
    is_generic = bool(getattr(kind, "__parameters__", ()))
    return tuple(
        _Watched(name, () if key is None else (key, *_aliases(kind, name)), factories.get(name))
        for name, key, annotation in fields
        if name in factories or is_generic or has_factories(annotation)
    )


@functools.lru_cache(maxsize=4096)
def _needed_keys(kind: Any) -> frozenset[Any] | None:
    """Return the JSON keys of the fields with default factories, or None if nested objects have factories too."""
    fields = resolved_fields(kind) or ()
    factories = _factories(kind)
    if any(has_factories(field.annotation) for field in fields):
        return None
    return frozenset(field.key for field in fields if field.name in factories)


def _aliases(kind: Any, name: str) -> list[Any]:
    """Return the top-level JSON keys that pydantic accepts as aliases of a field."""
    alias = kind.__pydantic_fields__[name].validation_alias if is_pydantic(kind) else None
    return [getattr(choice, "path", [choice])[0] for choice in getattr(alias, "choices", [alias]) if choice]


def _factories(kind: Any) -> dict[str, Callable[..., Any]]:
    """Return a class's default factories by field name, except constant ones such as `list`."""
    factories: dict[str, Any]
    if issubclass(kind, msgspec.Struct):
        defaults = zip(reversed(kind.__struct_fields__), reversed(kind.__struct_defaults__), strict=False)
        factories = {name: getattr(default, "factory", None) for name, default in defaults}
    elif is_pydantic(kind):
        factories = {name: field.default_factory for name, field in kind.__pydantic_fields__.items()}
    elif dataclasses.is_dataclass(kind):
        factories = {field.name: field.default_factory for field in dataclasses.fields(kind)}
    else:
        attributes = getattr(kind, "__attrs_attrs__", ())
        factories = {field.name: getattr(field.default, "factory", None) for field in attributes}
    return {name: factory for name, factory in factories.items() if callable(factory) and factory not in _CONSTANT}


_VERDICTS: dict[tuple[type, str], bool] = {}


def _varies(owner: Any, name: str, factory: Callable[..., Any]) -> bool:
    """Return whether a field's default factory can give different values. The answer is cached per field."""
    kind = owner.__class__
    if (kind, name) not in _VERDICTS:
        call = factory
        if is_pydantic(kind):  # pydantic's factories may take the other fields as an argument.
            fields = {field: getattr(owner, field, None) for field in kind.__pydantic_fields__}
            default = kind.__pydantic_fields__[name].get_default
            call = functools.partial(default, call_default_factory=True, validated_data=fields)
        _VERDICTS[kind, name] = _uses_environment(factory, {}) or _differ(call(), call()) or _has_generated(call())
    return _VERDICTS[kind, name]


def _has_generated(value: Any) -> bool:
    """Return whether an object has, at any depth, a field that seems to come from a varying default factory."""
    for name, factory in _factories(type(value)).items():
        with contextlib.suppress(TypeError):  # Skip factories that need an argument.
            if _uses_environment(factory, {}) and getattr(value, name, None) == factory():
                return True
    return any(_has_generated(getattr(value, field.name, None)) for field in resolved_fields(value.__class__) or ())


def _differ(first: Any, second: Any) -> bool:
    """Return whether two default values differ. A NaN does not count as a difference."""
    return difference(first, second) is not None and first == first


def _uses_environment(target: Any, seen: dict[int, Any]) -> bool:
    """Return whether a callable refers, even indirectly, to a clock, randomness or the process environment."""
    if id(target) in seen:
        return False
    seen[id(target)] = target
    owner = getattr(target, "__self__", target)
    if isinstance(owner, contextvars.ContextVar) or type(owner).__module__ in _VARYING_MODULES:
        return True
    if isinstance(target, functools.partial):
        return _uses_environment(target.func, seen)
    if isinstance(target, type):
        return any(_uses_environment(factory, seen) for factory in _factories(target).values())
    if not inspect.isroutine(target):
        return False
    if getattr(target, "__name__", "") in _CLOCK_METHODS or getattr(target, "__module__", "") in _VARYING_MODULES:
        return True
    # Check names too, to detect a clock that is imported inside the function.
    if _CLOCK_METHODS.intersection(getattr(getattr(target, "__code__", None), "co_names", ())):
        return True
    # Skip the classes that the function uses. Their default factories may never run, because the function may pass a
    # value for every field.
    return any(not isinstance(used, type) and _uses_environment(used, seen) for used in _referenced(target))


def _referenced(function: Any) -> Iterator[Any]:
    """Yield the globals and closure variables that a function loads.

    Also yield the attributes that the function reads from these objects.
    """
    if (code := getattr(function, "__code__", None)) is None:
        return
    variables = dict(function.__globals__)
    for name, cell in zip(code.co_freevars, function.__closure__ or (), strict=True):
        with contextlib.suppress(ValueError):  # Skip closure variables that are not assigned yet.
            variables[name] = cell.cell_contents
    loaded: Any = None
    for instruction in _instructions(code):
        if instruction.opname in ("LOAD_GLOBAL", "LOAD_DEREF"):
            loaded = variables.get(instruction.argval)
        elif instruction.opname in ("LOAD_ATTR", "LOAD_METHOD"):
            loaded = inspect.getattr_static(loaded, instruction.argval, None)
        else:
            loaded = None
        yield loaded.__func__ if isinstance(loaded, classmethod | staticmethod) else loaded


def _instructions(code: CodeType) -> Iterator[dis.Instruction]:
    yield from dis.get_instructions(code)
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _instructions(constant)
