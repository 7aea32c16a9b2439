"""Applies a set of defaults to a connector's settings."""

from __future__ import annotations

from collections.abc import Mapping

from moldau.connect.connector import Connector
from moldau.connect.settings import BadSettings, declared
from moldau.core.base.defaults import SETTING, chosen_set, set_problem, supplied_settings


def with_defaults(kind: type[Connector], settings: Mapping[str, str], worker_set: str | None) -> dict[str, str]:
    """Return a connector's settings together with those of its own set, or else of its worker's set.

    Raise BadSettings if the connector names an unknown set.
    """
    chosen = chosen_set(own_set(kind, settings), worker_set)
    complete = dict(settings)
    for name in built_in_classes(kind):
        complete |= supplied_settings(chosen, name, complete)
    return complete


def own_set(kind: type[Connector], settings: Mapping[str, str]) -> str:
    """Return the set that a connector chooses itself, or "". Raise BadSettings if the set is unknown.

    If a user's connector declares a setting `defaults`, that setting names no set.
    """
    name = "" if SETTING in declared(kind) else settings.get(SETTING, "").strip()
    if problem := set_problem(name):
        raise BadSettings({SETTING: f"Invalid value {name!r}: {problem}"})
    return name


def built_in_classes(kind: type[Connector]) -> list[str]:
    """Return the names of Moldau's classes that a connector is or extends, the most specific one first."""
    return [base.__name__ for base in kind.__mro__ if base.__module__.startswith("moldau.")]
