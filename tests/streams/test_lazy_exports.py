"""The names that `moldau.streams` imports on first use."""

from __future__ import annotations

import ast
import inspect
from importlib import import_module

from moldau import streams


def test_each_name_is_the_one_that_type_checkers_see() -> None:
    imports = [node for node in ast.walk(ast.parse(inspect.getsource(streams))) if isinstance(node, ast.ImportFrom)]
    modules = {alias.name: node.module for node in imports for alias in node.names}
    for name in streams.__all__:
        assert getattr(streams, name) is getattr(import_module(modules[name]), name), name
