"""The Python reference, from signatures and docstrings."""

from __future__ import annotations

import inspect
import re
from collections import defaultdict
from collections.abc import Iterable, Iterator
from functools import cached_property
from types import ModuleType
from typing import Any

from tests.support.public_objects import INTERNAL, NOT_CONSTRUCTED, is_fixture, members, public_objects
from tools.manual.docstrings import as_markdown, docstring_text

LINE_LENGTH = 80
_ENTRIES = re.compile(r"^- `[\w*]+`: .*(?:\n- `[\w*]+`: .*)*", re.MULTILINE)


def api_reference(subject: Any) -> str:
    """Return a section for a class or function, or for each public one of a package."""
    if not isinstance(subject, ModuleType):
        return "\n\n".join(_section(subject))
    homes = {value: module or value.__module__ for value, module in public_objects().items()}
    values = [value for value, home in homes.items() if home.startswith(subject.__name__)]
    values.sort(key=lambda value: value.__name__.lower())
    parts = _without_repeats(part for value in values for part in _section(value))
    return "\n\n".join([docstring_text(subject), *parts])


def _without_repeats(parts: Iterable[str]) -> Iterator[str]:
    """Link to the arguments and exceptions that a method of the same name has explained, as in `SyncStore`."""
    first_sections: dict[tuple[str, str], str] = {}
    section = ""

    def shortened(block: re.Match[str]) -> str:
        lines, repeated = [], defaultdict[str, list[str]](list)
        for line in block[0].split("\n"):
            first = first_sections.setdefault((section.rpartition(".")[2], line), section)
            if first == section:
                lines.append(line)
            else:
                repeated[first].append(line.removeprefix("- ").partition(": ")[0])
        for first, names in repeated.items():
            lines.append(f"- {', '.join(names)}: see [`{first}`](#{first.lower().replace('.', '')}).")
        return "\n".join(lines)

    for part in parts:
        if part.startswith("##"):
            section = part.strip("#` ")
        yield _ENTRIES.sub(shortened, part)


def _section(value: Any) -> Iterator[str]:
    name, docstring = value.__name__, docstring_text(value)
    yield f"## {name}"
    if module := public_objects().get(value):
        yield f"`from {module} import {name}`"
    if not is_fixture(value) and NOT_CONSTRUCTED not in docstring and (signature := _signature(name, value)):
        yield signature
    yield docstring
    if not inspect.isclass(value):
        return
    bases = [base for base in value.__mro__[1:] if base in public_objects()]
    if bases:
        yield f"It is a subclass of `{bases[0].__name__}`."
    inherited = {(label.partition(".")[2], text) for base in bases for label, _, _, text in members(base)}
    for label, member, function, text in members(value):
        member_name = label.partition(".")[2]
        if INTERNAL not in text and (member_name, text) not in inherited:
            yield f"### `{name}.{member_name}`"
            if not isinstance(member, property | cached_property):
                yield _signature(member_name, function)
            yield as_markdown(text)


class _Source(str):
    """Text that a signature shows without quotes."""

    def __repr__(self) -> str:
        return str(self)


def _signature(name: str, value: Any) -> str:
    if hasattr(value, "__members__") or getattr(value, "_is_protocol", False):  # these classes are not called
        return ""
    try:
        signature = inspect.signature(value)
    except ValueError:  # an exception without a constructor of its own
        return ""
    parameters, has_star = [], False
    for parameter in signature.parameters.values():
        if parameter.kind is parameter.KEYWORD_ONLY and not has_star:
            parameters.append("*")
        has_star |= parameter.kind in (parameter.KEYWORD_ONLY, parameter.VAR_POSITIONAL)
        if parameter.name not in ("self", "cls"):
            shown = parameter.replace(annotation=_annotation(parameter.annotation), default=_default(parameter.default))
            parameters.append(str(shown))
    start = f"async {name}(" if inspect.iscoroutinefunction(value) else f"{name}("
    result = _annotation(signature.return_annotation)
    end = ")" if inspect.isclass(value) or result is signature.empty else f") -> {result}"
    text = start + ", ".join(parameters) + end
    if len(text) > LINE_LENGTH:
        text = "\n".join([start, *(f"    {parameter}," for parameter in parameters), end])
    return f"```python\n{text}\n```"


def _annotation(annotation: Any) -> Any:
    """Only annotations that are source text: the form of evaluated ones differs between versions of Python."""
    text = getattr(annotation, "__forward_arg__", annotation)
    return _Source(text) if isinstance(text, str) else inspect.Parameter.empty


def _default(default: Any) -> Any:
    if default is inspect.Parameter.empty:
        return default
    return _Source(getattr(default, "__name__", None) or re.sub(r"<.*>|^Ellipsis$", "...", repr(default)))
