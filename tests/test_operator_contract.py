"""Checks that other code asks a stream operator's node for its traits, and does not test the node's class."""

from __future__ import annotations

import ast
import dataclasses
import re
from collections.abc import Collection, Iterator
from functools import cache
from pathlib import Path

import pytest

from moldau.streams.dsl.topology import OperatorNode
from moldau.streams.operators.factory import OPERATORS

PACKAGE = Path(__file__).parent.parent / "moldau"
KINDS = {base for kind in OPERATORS for base in kind.__mro__ if OperatorNode in base.__mro__[1:]}
NODE_NAME = re.compile(r"\w+Node\b")

# This maps a file below moldau/streams to the classes that it may test.
EXCEPTIONS = {
    # The factory is the registry of all kinds.
    "operators/factory.py": {kind.__name__ for kind in KINDS},
    # This module translates each kind into its versioned counterpart. Any other kind has no versions.
    "dsl/row_versions.py": {
        "AsyncNode",
        "CapturedRowsNode",
        "KeyedRowsNode",
        "LatestRowsNode",
        "MergeNode",
        "StoredAggregationNode",
        "TableJoinNode",
    },
    # One rule applies only to an upgrade from a release that did not have this operator.
    "editing/differences.py": {"RowVersionsNode"},
    # The filter's bound is evaluated with polars, which a node must not import.
    "editing/expired_windows.py": {"ClockFilterNode"},
    # The placeholder for this node's `reader` is part of the stored format of fingerprints.
    "editing/fingerprints.py": {"FinalResultsNode"},
    # These two kinds have their own subclasses of the engine's writer, which an operator must not import.
    "engine/stages/builder.py": {"CapturedRowsNode", "RecentResultsNode"},
    # The output holds this operator's records under the original keys that only this operator reports.
    "engine/outputs/table_output.py": {"OutputKeysNode"},
}


@cache
def own_folders(kind: type) -> set[Path]:
    """Return the files and folders that belong to a kind: those of its node, and of its operator or its subclasses'.

    An operator owns its folder, unless it lies directly in `operators`.
    """
    operators = (_path(operator) for node, operator in OPERATORS.items() if issubclass(node, kind))
    return {_path(kind), *(path if path.parent.name == "operators" else path.parent for path in operators)}


def _path(cls: object) -> Path:
    return PACKAGE.parent / f"{cls.__module__.replace('.', '/')}.py"


def class_tests(source: str, names: Collection[str]) -> Iterator[tuple[int, str]]:
    """Yield the line and the name of each use of these classes that could select behaviour by class.

    That is every use except an import under the same name, an annotation, a base class, a constructor call or a cast.
    """
    harmless = set[ast.AST]()
    for node in ast.walk(ast.parse(source)):  # A node comes before its children.
        for declared in (getattr(node, "annotation", None), getattr(node, "returns", None)):
            harmless.update(ast.walk(declared) if declared else ())
        match node:
            case ast.ClassDef(bases=bases):
                harmless.update(bases)
            case ast.Call(func=ast.Name(id="cast"), args=[target, _]):
                harmless.update(ast.walk(target))
            case ast.Call(func=function):
                harmless.add(function)
            case ast.Name(id=name) | ast.Attribute(attr=name) | ast.alias(name=name, asname=str()):
                if name in names and node not in harmless:
                    yield node.lineno, name


@cache
def foreign_class_tests() -> list[tuple[str, int, str]]:
    """Return the file, line and class of each class test outside the kind's own modules."""
    found = []
    for path in sorted(PACKAGE.rglob("*.py")):
        source = path.read_text(encoding="utf-8")
        named = set(NODE_NAME.findall(source)) if "moldau.streams" in source else set()
        kinds = (kind for kind in KINDS if kind.__name__ in named)
        if foreign := {kind.__name__ for kind in kinds if own_folders(kind).isdisjoint([path, path.parent])}:
            file = path.relative_to(PACKAGE).as_posix().removeprefix("streams/")
            found += [(file, line, name) for line, name in class_tests(source, foreign)]
    return found


def test_only_a_kinds_own_modules_test_its_class() -> None:
    """If this fails, ask a member of `OperatorNode` instead, or add a member with a safe default."""
    unexpected = [
        f"{file}:{line} {name}" for file, line, name in foreign_class_tests() if name not in EXCEPTIONS.get(file, ())
    ]
    assert unexpected == []


def test_every_exception_is_still_needed() -> None:
    allowed = {(file, name) for file, names in EXCEPTIONS.items() if file != "operators/factory.py" for name in names}
    assert allowed - {(file, name) for file, _, name in foreign_class_tests()} == set()


@pytest.mark.parametrize(
    ("source", "is_test"),
    [
        ("isinstance(what, FilterNode | OverNode)", True),
        ("match what:\n    case step.OverNode(): pass", True),
        ("type(what) is OverNode", True),
        ("WRITERS = {OverNode: Writer}", True),
        ("from step import OverNode as Over", True),
        ("from step import OverNode", False),
        ("def f(node: OverNode | None) -> list[OverNode]: return [OverNode(cast(OverNode, node))]", False),
        ("class Ranks(OverNode): inner: OverNode", False),
    ],
)
def test_the_check_tells_class_tests_from_other_uses(source: str, is_test: bool) -> None:
    assert any(class_tests(source, {"OverNode"})) == is_test


def test_no_trait_is_a_dataclass_field() -> None:
    """A field is part of stored fingerprints, and a trait with a field's name would become that field's default."""
    assert [field.name for field in dataclasses.fields(OperatorNode)] == ["name"]
    assert {field.name for kind in KINDS for field in dataclasses.fields(kind)} & set(dir(OperatorNode)) == set()
