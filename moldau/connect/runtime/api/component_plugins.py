"""The plugins other than connectors, as the REST API lists them: transforms, predicates and converters."""

from __future__ import annotations

import importlib
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, NamedTuple

from moldau.connect import converters
from moldau.connect.runtime.config import HEADER_CONVERTERS
from moldau.connect.settings import Setting, declared
from moldau.connect.transforms.registry import PREDICATES, TRANSFORMS


class Component(NamedTuple):
    """`type` is transformation, predicate, converter or header_converter."""

    name: str
    type: str
    settings: Mapping[str, Setting[Any]]


def components() -> list[Component]:
    """Those that can run here: a converter whose extra is missing is left out."""
    found = [Component(each.name, "transformation", declared(each.load())) for each in TRANSFORMS]
    found += [Component(each.name, "predicate", declared(each.load())) for each in PREDICATES]
    for name, module in converters._MODULES.items():
        with suppress(ImportError):
            kind = getattr(importlib.import_module(f"{converters.__name__}.{module}"), name.rpartition(".")[2])
            found.append(Component(name, "converter", declared(kind)))
    return found + [Component(name, "header_converter", {}) for name in HEADER_CONVERTERS]


def find_component(name: str) -> Component | None:
    return next((each for each in components() if name in (each.name, each.name.rpartition(".")[2])), None)
