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
    """A plugin other than a connector. `type` is transformation, predicate, converter or header_converter."""

    name: str
    type: str
    settings: Mapping[str, Setting[Any]]


def components() -> list[Component]:
    """Return the available transforms, predicates and converters. Converters that lack a package are left out."""
    plugins = [Component(entry.name, "transformation", declared(entry.load())) for entry in TRANSFORMS]
    plugins += [Component(entry.name, "predicate", declared(entry.load())) for entry in PREDICATES]
    for name, module in converters._MODULES.items():
        with suppress(ImportError):
            kind = getattr(importlib.import_module(f"{converters.__name__}.{module}"), name.rpartition(".")[2])
            plugins.append(Component(name, "converter", declared(kind)))
    return plugins + [Component(name, "header_converter", {}) for name in HEADER_CONVERTERS]


def find_component(name: str) -> Component | None:
    return next((plugin for plugin in components() if name in (plugin.name, plugin.name.rpartition(".")[2])), None)
