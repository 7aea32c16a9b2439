"""Finds the test files that a change can affect, for `make check-changed`.

A test file depends on the modules that it imports or names, directly or not, and on the `conftest.py` files above it.
Where a dependency cannot be read from the text, the answer errs towards more tests.
"""

from __future__ import annotations

import re
import subprocess
from collections import defaultdict
from collections.abc import Iterable, Iterator
from pathlib import Path, PurePosixPath

DOTTED_NAME = re.compile(r"\b(?:moldau|tests|bench|tools)(?:\.\w+)+")
FROM_IMPORT = re.compile(r"from ((?:moldau|tests|bench|tools)[\w.]*) import (\([^)]*\)|.*)")
# Such a module imports others by a computed name: its neighbours, or the modules of a package that it imports.
IMPORTS_NEIGHBOURS = re.compile(r"import_module\(f\"(?:\{__|moldau|tests)")
IMPORTS_PACKAGES = re.compile(r"\b(?:import_all|iter_modules)\(")
COMPUTED_NAME = re.compile(r"f\"(moldau(?:\.\w+)+)\.\{")  # it can be any module of that package
RUNS_THE_COMMAND = re.compile(r"-m\W+moldau[\"']")
# The settings of all tests.
AFFECT_EVERYTHING = ("pyproject.toml", "requirements/", "tests/conftest.py", "tests/support/plugins/")
# Nearly every test imports these, and through them the whole package. But they need it only to start processes, which
# unit tests do not do.
NOT_FOLLOWED = ("tests/conftest.py", "tests/support/brokers/fork_server.py", "tests/support/brokers/moldau_broker.py")
# These tests read the repository as files.
ALWAYS = ("tests/test_", "tests/manual/", "tests/deploy/")


def changed_files(root: Path, since: str) -> list[str]:
    """Return the files that differ from the commit `since`, including new and deleted ones."""
    return _git(root, "diff", "--name-only", "--no-renames", since, "--") + _git(
        root, "ls-files", "-o", "--exclude-standard"
    )


def affected_tests(root: Path, changed: Iterable[str]) -> list[str]:
    """Return the test files whose result can depend on the changed files. All paths are relative to `root`."""
    changed = set(changed)
    sources = [path for path in _git(root, "ls-files", "-co", "--exclude-standard", "*.py") if (root / path).exists()]
    tests = sorted(path for path in sources if path.startswith("tests/") and "/test_" in path)
    if any(path.startswith(AFFECT_EVERYTHING) for path in changed):
        return tests
    users = _users_of_modules(root, sources, changed)
    pending = [module for path in changed for module in _changed_modules(path, sources)]
    reached = set(pending)
    while pending:
        new_users = users[pending.pop()] - reached
        reached |= new_users
        pending += new_users
    return [test for test in tests if test in reached or (changed and test.startswith(ALWAYS))]


def _changed_modules(path: str, sources: list[str]) -> list[str]:
    """Return the modules that a changed file can alter.

    An `__init__.py` runs before each module below it. A data file belongs to the nearest folder that has modules.
    """
    if path.endswith(".py") and not path.endswith("/__init__.py"):
        return [path]
    folders = (_below(str(folder), sources) for folder in PurePosixPath(path).parents)
    return next(filter(None, folders), [])


def _users_of_modules(root: Path, sources: list[str], changed: set[str]) -> dict[str, set[str]]:
    paths = {_module_name(path): path for path in [*changed, *sources] if path.endswith(".py")}
    users: dict[str, set[str]] = defaultdict(set)
    for source in set(sources) - set(NOT_FOLLOWED):
        for used in _used_modules(source, (root / source).read_text(encoding="utf-8"), paths):
            users[used].add(source)
    return users


def _used_modules(source: str, text: str, paths: dict[str, str]) -> Iterator[str]:
    names = set(DOTTED_NAME.findall(text))
    for package, members in FROM_IMPORT.findall(text):
        names |= {package, *(f"{package}.{member}" for member in re.findall(r"\w+", members))}
    if RUNS_THE_COMMAND.search(text) and source.startswith("tests/"):
        names.add("moldau.__main__")
    named = {paths[name] for name in names if name in paths}
    yield from named
    for package in COMPUTED_NAME.findall(text):
        yield from _below(package.replace(".", "/"), paths.values())
    if IMPORTS_NEIGHBOURS.search(text):
        yield from _below(str(PurePosixPath(source).parent), paths.values())
    if IMPORTS_PACKAGES.search(text):
        for package in (path for path in named if path.endswith("/__init__.py")):
            yield from _below(str(PurePosixPath(package).parent), paths.values())
    if "/test_" in source:
        yield from (f"{folder}/conftest.py" for folder in PurePosixPath(source).parents)


def _below(folder: str, paths: Iterable[str]) -> list[str]:
    return [path for path in paths if path.startswith(f"{folder}/")]


def _module_name(path: str) -> str:
    return path.removesuffix(".py").removesuffix("/__init__").replace("/", ".")


def _git(root: Path, *arguments: str) -> list[str]:
    command = ["git", "-c", "core.quotePath=false", *arguments]
    done = subprocess.run(command, cwd=root, check=False, stdout=subprocess.PIPE, text=True)
    if done.returncode:
        raise SystemExit("The changes cannot be listed. Run this in a git clone, and name one of its commits in SINCE.")
    return done.stdout.splitlines()
