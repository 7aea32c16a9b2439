"""Shows the largest files, functions and parameter lists of the package. A figure to look at, never a failure."""

from __future__ import annotations

import ast
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).parent.parent
SHOWN = 5


def main() -> None:
    files: list[tuple[int, str]] = []
    functions: list[tuple[int, str]] = []
    parameters: list[tuple[int, str]] = []
    for path in sorted((ROOT / "moldau").rglob("*.py")):
        text = path.read_text(encoding="utf-8")
        name = str(path.relative_to(ROOT))
        files.append((text.count("\n"), name))
        for node in functions_of(ast.parse(text)):
            place = f"{name}:{node.lineno} {node.name}"
            functions.append(((node.end_lineno or node.lineno) - node.lineno + 1, place))
            parameters.append((parameter_count(node), place))
    for title, rows in (("lines, file", files), ("lines, function", functions), ("parameters", parameters)):
        print(f"largest by {title}: " + "; ".join(f"{size} {place}" for size, place in largest(rows)))


def functions_of(parent: ast.AST) -> Iterator[ast.FunctionDef | ast.AsyncFunctionDef]:
    """Yield the functions below a node. Expressions are most of a tree and define none, so they are skipped."""
    for node in ast.iter_child_nodes(parent):
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            yield node
        if not isinstance(node, ast.expr):
            yield from functions_of(node)


def parameter_count(node: ast.FunctionDef | ast.AsyncFunctionDef) -> int:
    """The number of parameters, without self and cls."""
    every = [*node.args.posonlyargs, *node.args.args, *node.args.kwonlyargs]
    return sum(argument.arg not in ("self", "cls") for argument in every)


def largest(rows: list[tuple[int, str]]) -> list[tuple[int, str]]:
    return sorted(rows, reverse=True)[:SHOWN]


if __name__ == "__main__":
    main()
