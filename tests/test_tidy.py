"""The code's own rules, checked on the code: exceptions that are raised, paths that exist.

Sizes are no rule: `tools/sizes.py` shows them.
"""

from __future__ import annotations

import ast
import builtins
import gc
import re
import subprocess
import tomllib
from collections.abc import Iterator
from functools import cache
from graphlib import CycleError, TopologicalSorter
from pathlib import Path

import pytest

ROOT = Path(__file__).parent.parent

MARKERS_OF_UNFINISHED_WORK = re.compile(r"\b(?:TO" r"DO|FIX" r"ME|XX" r"X|HA" r"CK)\b")
SOURCES = ("moldau", "bench", "tests", "tools", "examples")


def files(*suffixes: str) -> list[Path]:
    """The files git knows or would take, by suffix."""
    listed = subprocess.run(
        ["git", "ls-files", "--cached", "--others", "--exclude-standard"], cwd=ROOT, capture_output=True, text=True
    )
    if listed.returncode != 0:
        pytest.skip("not a git checkout")
    paths = (ROOT / line for line in listed.stdout.splitlines())
    return sorted({path for path in paths if path.suffix in suffixes and path.exists()})


def python_files(*folders: str) -> list[Path]:
    return [path for path in files(".py") if path.relative_to(ROOT).parts[0] in folders]


@cache
def trees() -> dict[Path, ast.Module]:
    """All sources, parsed. The garbage collector, which would go through the growing trees again and again, rests."""
    gc.disable()
    try:
        return {path: ast.parse(path.read_text(encoding="utf-8")) for path in python_files(*SOURCES)}
    finally:
        gc.freeze()
        gc.enable()


def short(path: Path) -> str:
    return str(path.relative_to(ROOT))


def statements(node: ast.AST) -> Iterator[ast.AST]:
    """Every statement below `node`, and what holds some (except clauses, cases). No expressions: most nodes are."""
    for block in ("body", "handlers", "orelse", "finalbody", "cases"):
        for inner in getattr(node, block, ()):
            yield inner
            yield from statements(inner)


def test_every_module_starts_with_a_docstring() -> None:
    assert [short(path) for path, tree in trees().items() if ast.get_docstring(tree) is None] == []


def test_no_pattern_repeats_a_group_possessively() -> None:
    """Python before 3.11.5 matches that wrongly. Write an atomic group instead."""
    possessive = re.compile(r"(?<!\\)\)(?:[*+?]|\{+[0-9,]+\}+)\+(?![`,])")
    assert [short(path) for path in python_files("moldau") if possessive.search(path.read_text(encoding="utf-8"))] == []


def test_no_except_clause_is_bare() -> None:
    bare = [
        f"{short(path)}:{node.lineno}"
        for path, tree in trees().items()
        for node in statements(tree)
        if isinstance(node, ast.ExceptHandler) and node.type is None
    ]
    assert bare == []


@cache
def exception_names() -> frozenset[str]:
    """Every exception class of Python and of ours, by name."""
    names = {
        name for name, value in vars(builtins).items() if isinstance(value, type) and issubclass(value, BaseException)
    }
    classes = [node for tree in trees().values() for node in statements(tree) if isinstance(node, ast.ClassDef)]
    while True:
        more = {node.name for node in classes if any(called(base) in names for base in node.bases)} - names
        if not more:
            return frozenset(names)
        names |= more


def called(node: ast.expr) -> str:
    if isinstance(node, ast.Attribute):
        return node.attr
    return node.id if isinstance(node, ast.Name) else ""


def unraised(module: ast.Module, names: frozenset[str]) -> list[int]:
    """Lines where an exception is built as a statement of its own: somebody forgot `raise`."""
    return [
        node.lineno
        for node in statements(module)
        if isinstance(node, ast.Expr) and isinstance(node.value, ast.Call) and called(node.value.func) in names
    ]


def test_no_exception_is_built_but_not_raised() -> None:
    found = [f"{short(path)}:{line}" for path, tree in trees().items() for line in unraised(tree, exception_names())]
    assert found == []


def test_the_check_for_unraised_exceptions_sees_one() -> None:
    assert unraised(
        ast.parse("def f():\n    ValueError('no raise')\n    raise ValueError('raised')\n"), exception_names()
    ) == [2]


def test_nothing_is_marked_as_unfinished() -> None:
    found = [
        f"{short(path)}:{number}"
        for path in files(".py", ".c", ".h", ".md", ".toml", ".sh")
        for number, line in enumerate(path.read_text(encoding="utf-8").splitlines(), 1)
        if MARKERS_OF_UNFINISHED_WORK.search(line) or (path.suffix == ".py" and "NotImplemented" + "Error" in line)
    ]
    assert found == []


# In backticks, with a slash and a known ending, or a folder of ours; or the target of a link.
PATH_IN_TEXT = re.compile(
    r"`((?:[\w.-]+/)+[\w.-]+\.(?:py|md|toml|c|h|sh|xml|txt|json)|(?:moldau|tests|bench|docs|tools|deploy|examples)/[\w./-]*)`"
)
LINK = re.compile(r"\]\(([^)#\s]+)(?:#[^)]*)?\)")


def dead_paths(page: Path) -> list[str]:
    text = page.read_text(encoding="utf-8")
    links = [link for link in LINK.findall(text) if "://" not in link and not link.startswith("mailto:")]
    named = PATH_IN_TEXT.findall(text)
    dead = [link for link in links if not (page.parent / link).exists()]
    return dead + [name for name in named if not ((ROOT / name).exists() or (page.parent / name).exists())]


def test_paths_named_in_the_docs_exist() -> None:
    dead = {short(page): gone for page in files(".md") if (gone := dead_paths(page))}
    assert dead == {}


SECTION_LINK = re.compile(r"\]\(([^)#\s]*)#([^)]+)\)")
HEADING = re.compile(r"^#+ (.+)$", re.MULTILINE)


def anchor(heading: str) -> str:
    """The name that a heading gets on GitHub."""
    return re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-")


def test_sections_that_links_lead_to_exist() -> None:
    dead = [
        f"{short(page)}: {path}#{section}"
        for page in files(".md")
        for path, section in SECTION_LINK.findall(page.read_text(encoding="utf-8"))
        if "://" not in path
        and section not in map(anchor, HEADING.findall((page.parent / path if path else page).read_text()))
    ]
    assert dead == []


def test_every_part_of_the_package_has_its_place_in_the_layer_contract() -> None:
    """import-linter ignores a package that no contract names."""
    contracts = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["importlinter"]["contracts"]
    layers = " ".join(next(contract for contract in contracts if contract["id"] == "layers")["layers"])
    named = set(re.findall(r"[\w.]+", layers))
    packages = {
        short(folder).replace("/", ".")
        for parent in (ROOT / "moldau", ROOT / "moldau" / "core")
        for folder in parent.iterdir()
        if (folder / "__init__.py").exists() and folder.name != "core"
    }
    assert packages - named == set()
    above = {f"moldau.{name}" for name in ("client", "console", "connect", "streams", "eventstore", "registry")}
    wire_only = next(contract for contract in contracts if contract["id"] == "wire-only")
    assert (packages & above) - set(wire_only["source_modules"]) == set()


def import_cycle(modules: dict[str, ast.Module]) -> list[str]:
    """One cycle among `modules`, or none. Imports inside functions and under TYPE_CHECKING count too."""
    imports = {name: set() for name in modules}
    for name, tree in modules.items():
        for node in statements(tree):
            if isinstance(node, ast.Import):
                imports[name] |= {alias.name for alias in node.names}
            elif isinstance(node, ast.ImportFrom):
                inner = (f"{node.module}.{alias.name}" for alias in node.names)
                imports[name] |= {each if each in modules else node.module for each in inner}
    try:
        TopologicalSorter(imports).prepare()
    except CycleError as error:
        return error.args[1]
    return []


def test_the_package_has_no_import_cycle() -> None:
    names = {path: short(path).removesuffix(".py").removesuffix("/__init__") for path in python_files("moldau")}
    assert import_cycle({name.replace("/", "."): trees()[path] for path, name in names.items()}) == []


def test_the_check_for_import_cycles_sees_a_deferred_import() -> None:
    modules = {"p.a": ast.parse("from p import b"), "p.b": ast.parse("def f():\n    from p.a import g")}
    assert set(import_cycle(modules)) == {"p.a", "p.b"}
