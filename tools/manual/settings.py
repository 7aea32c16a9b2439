"""Tables of settings, from the declarations that parse them."""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping, Sequence
from typing import Any

from moldau.connect.settings import Secret, Setting, declared
from moldau.core.base.options import INT_MAX, LONG_MAX, Option, table
from tools.manual.docstrings import markdown_table


def declarations(owner: Any) -> list[Setting[Any] | Option]:
    """Return the settings of a connector or transform, of a dataclass of options, or of a mapping by name."""
    if isinstance(owner, Mapping):
        return list(owner.values())
    options = table(owner).values() if dataclasses.is_dataclass(owner) else ()
    return [*declared(owner).values(), *(option for option in options if not option.internal)]


def settings_table(owner: Any, *shown_elsewhere: Any) -> str:
    """Return the table of the owner's settings, without those that it shares with the other classes."""
    shared = [setting for base in shown_elsewhere for setting in declarations(base)]
    rows = (_row(setting) for setting in declarations(owner) if setting not in shared)
    return markdown_table(("Setting", "Default", "Meaning"), rows)


def _row(setting: Setting[Any] | Option) -> tuple[str, str, str]:
    if isinstance(setting, Setting):
        default = "required" if setting.required else _value(setting.default)
        return f"`{setting.name}`", default, f"{setting.doc} {_valid(setting.allowed, setting.least, setting.most)}"
    valid = _valid(setting.choices, setting.at_least, setting.at_most) if setting.acted_on else "It has no effect."
    return f"`{setting.key}`", _value(None if setting.nullable else setting.default), f"{setting.doc} {valid}"


def _value(value: object) -> str:
    if isinstance(value, Secret):
        value = value.value
    elif isinstance(value, list | tuple):
        value = ",".join(value)
    elif isinstance(value, bool):
        value = str(value).lower()
    elif value == "|":  # no spelling in a table's code span works both on GitHub and in the site
        return "|"
    return "" if value in (None, "") else f"`{value}`".replace("\n", r"\n").replace("\t", r"\t")


def _valid(choices: Sequence[object], minimum: float | None, maximum: float | None) -> str:
    if choices:
        return f"Values: {', '.join(_value(choice) or 'empty' for choice in choices)}."
    if maximum in (None, INT_MAX, LONG_MAX):
        return "" if minimum is None else f"At least {minimum}."
    return f"At most {maximum}." if minimum is None else f"From {minimum} to {maximum}."
