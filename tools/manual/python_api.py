"""The Python reference, from signatures and docstrings."""

from __future__ import annotations

import inspect
import re
from collections.abc import Iterator
from functools import cached_property
from types import ModuleType
from typing import Any

from moldau.streams.dsl.time_rules import DEFAULT_GRACE, DEFAULT_REVISE_BYTES, DEFAULT_REVISE_FOR
from tests.support.public_objects import INTERNAL, NOT_CONSTRUCTED, is_fixture, members, public_objects
from tools.manual.docstrings import as_markdown, docstring_text
from tools.manual.repeats import link, with_common_arguments

LINE_LENGTH = 80
_EXAMPLE = re.compile(r"^```pycon\n.*?^```", re.MULTILINE | re.DOTALL)
_STREAM_SETUP = '```pycon\n>>> app = App("shop")\n>>> orders = app.stream("orders", value=Order)\n'
# The heading and signature of the first method on a page with each name and description.
_Methods = dict[tuple[str, str], tuple[str, str]]


def api_reference(subject: Any) -> str:
    """Return a section for a class or function, or for each public one of a package."""
    if not isinstance(subject, ModuleType):
        return "\n\n".join(_section(subject, "", {}))
    homes = {value: module or value.__module__ for value, module in public_objects().items()}
    values = [value for value, home in homes.items() if home.startswith(subject.__name__)]
    values.sort(key=lambda value: value.__name__.lower())
    package = subject.__name__
    methods = _Methods()
    imports = f"Import these names from `{package}`, except where a section says otherwise."
    parts = (part for value in values for part in _section(value, package, methods))
    sections = with_common_arguments("\n\n".join(filter(None, parts)))
    return "\n\n".join([docstring_text(subject), imports, _with_setup_once(sections)])


def _with_setup_once(sections: str) -> str:
    """Move the lines with which most examples of stream programs begin to the top of the page."""
    if _STREAM_SETUP not in sections:
        return sections
    note = f"An example that does not create its own `app` starts with these lines:\n\n{_STREAM_SETUP}```\n\n"
    return note + sections.replace(_STREAM_SETUP, "```pycon\n")


def _section(value: Any, package: str, methods: _Methods) -> Iterator[str]:
    """Yield the paragraphs for a class or function on the page of `package`."""
    name = value.__name__
    docstring = docstring_text(value)
    yield f"## {name}"
    module = public_objects().get(value)
    if is_fixture(value):
        yield "A pytest fixture, which needs no import."
    elif not module:
        yield "This name is not exported."
    elif module != package:
        yield f"`from {module} import {name}`"
    if not is_fixture(value) and NOT_CONSTRUCTED not in docstring and (signature := _signature(name, value)):
        yield signature
    yield docstring
    if not inspect.isclass(value):
        return
    bases = [base for base in value.__mro__[1:] if base in public_objects()]
    if bases:
        yield f"Base class: `{bases[0].__name__}`."
    inherited = {(label.partition(".")[2], text) for base in bases for label, _, _, text in members(base)}
    for label, member, function, text in members(value):
        member_name = label.partition(".")[2]
        if INTERNAL not in text and (member_name, text) not in inherited:
            signature = "" if isinstance(member, property | cached_property) else _signature(member_name, function)
            yield from _member(f"`{name}.{member_name}`", signature, as_markdown(text), methods)


def _member(heading: str, signature: str, text: str, methods: _Methods) -> Iterator[str]:
    """Yield the paragraphs for a method or property. Link to an earlier method that has the same description."""
    yield f"### {heading}"
    key = heading.partition(".")[2], " ".join(_EXAMPLE.sub("", text).split())
    first, first_signature = methods.setdefault(key, (heading, signature))
    if first == heading or not signature:
        yield from (signature, text)
        return
    if signature == first_signature:
        yield f"The same as {link(first)}."
    elif signature == first_signature.replace("async ", "", 1):
        yield f"The synchronous form of {link(first)}."
    elif first_signature == signature.replace("async ", "", 1):
        yield f"The asynchronous form of {link(first)}."
    else:
        yield from (signature, f"See {link(first)}.")
    yield from _EXAMPLE.findall(text)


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
    parameters = []
    has_star = False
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
    if any(default is unset for unset in (DEFAULT_GRACE, DEFAULT_REVISE_FOR, DEFAULT_REVISE_BYTES)):
        return _Source("...")  # A setting decides.
    return _Source(getattr(default, "__name__", None) or re.sub(r"<.*>|^Ellipsis$", "...", repr(default)))
