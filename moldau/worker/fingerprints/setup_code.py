"""Distinguishes setup code, which runs only at import, from code that may run later.

A variable that only setup code changes is treated as a constant, and its value is included in fingerprints. A function
is setup code if only module bodies and other setup code call it. It must also never be passed as a value, for example
as a callback. When in doubt, a function is not treated as setup code, so that an unchanged program keeps its
fingerprints.
"""

from __future__ import annotations

import ast
import sys
from collections.abc import Callable
from types import FunctionType, ModuleType
from typing import Any

from moldau.worker.fingerprints.source_files import CONSTRUCTORS, FunctionNode, SourceFile, Trait, last_name
from moldau.worker.fingerprints.used_values import Holder, UsedValue, file_of

_CLASS_HOOKS = {"__init_subclass__", "__set_name__"}
_PASSIVE_BASES = {"object", "ABC", "Generic", "Protocol", "Struct", "BaseModel", "BaseSettings", "dict", "list"}

_Module = tuple[SourceFile, dict[str, Any]]


class SetupCode:
    """Determines whether variables change after import. `running` holds the functions known to run later."""

    def __init__(self, running: set[ast.AST], is_users: Callable[[dict[str, Any]], bool]) -> None:
        self.assumed: set[ast.AST] = set()  # the functions that were assumed to be setup code
        self._running = running
        self._is_users = is_users
        self._traits: dict[Holder, Trait] = {}
        self._importers: dict[SourceFile, list[_Module]] = {}

    def traits(self, used: UsedValue) -> Trait:
        """Return the combined flags of all variables that hold this value. An example of a flag is `Trait.MUTATED`."""
        traits = Trait.NONE
        for holder in used.holders:
            if holder not in self._traits:
                self._traits[holder] = self._holder_traits(holder)
            traits |= self._traits[holder]
        return traits

    def _holder_traits(self, holder: Holder) -> Trait:
        """Return a variable's `Trait` flags, ignoring reassignments and mutations that happen only at import."""
        file = holder.file
        traits = file.origins(holder.variable)
        for change, site in file.changes.get(holder.variable, ()):
            callers: dict[ast.AST, Trait] = {}
            if site is None or not self._is_setup((file, holder.namespace), file.block(site), callers):
                traits |= change
                continue
            self.assumed.update(callers)
            for origins in callers.values():
                traits |= origins
        return traits

    def _is_setup(self, module: _Module, block: ast.AST, callers: dict[ast.AST, Trait], calls: int = 1) -> bool:
        """Return whether a block of code runs only at import.

        A function runs only at import if all its callers do, so the callers are checked recursively. Each checked
        function is added to `callers`, with flags that say where its arguments come from (for example, from the clock).
        These flags reflect only the calls from other files.

        `calls` is 1 for a function that must be used as `f()`, and 2 for `f()()`. An example of the second form is the
        decorator `@rule("name")`.
        """
        file = module[0]
        if block is file.tree or block in callers:
            return True
        if not isinstance(block, FunctionNode):
            return self._is_setup(module, file.block(block), callers)
        if block in self._running or not isinstance(block, ast.FunctionDef) or _is_deferred(block):
            return False
        callers[block] = Trait.NONE
        if block.name in _CLASS_HOOKS:
            return True
        owner = file.block(block)
        uses = self._uses(module, block)
        if isinstance(owner, ast.ClassDef) and not (uses and file.outside_bases(owner) <= _PASSIVE_BASES):
            return False  # Python or a base class may call this method at any time
        for user, use in uses:
            source = user[0]
            is_returned = isinstance(source.parents[use], ast.Return)
            if not is_returned and source.times_called(use) < calls:
                return False
            if not self._is_setup(user, source.block(use), callers, calls + 1 if is_returned else 1):
                return False
            if source is not file:
                callers[block] |= source.argument_origins(use)
        return True

    def _uses(self, module: _Module, function: ast.FunctionDef) -> list[tuple[_Module, ast.AST]]:
        """Return the places that refer to a function.

        The search covers the function's module, and the user's modules that import it.
        """
        file = module[0]
        owner = file.block(function)
        name = function.name
        if isinstance(owner, ast.ClassDef):
            name = owner.name if name in CONSTRUCTORS else name
            uses = file.uses(name)
        else:
            uses = [use for use in file.uses(name) if isinstance(use, ast.Name)]
            uses = [use for use in uses if file.lookup(name, use).scope is owner]
        importers = [] if isinstance(owner, FunctionNode) else self._importers_of(module)
        return [(module, use) for use in uses] + [(user, use) for user in importers for use in user[0].uses(name)]

    def _importers_of(self, module: _Module) -> list[_Module]:
        file, namespace = module
        if file not in self._importers:
            name = str(namespace.get("__name__"))
            loaded = [vars(other) for other in list(sys.modules.values()) if type(other) is ModuleType]
            self._importers[file] = [
                (source, other)
                for other in loaded
                if other.get("__name__") != name and self._is_users(other) and _imports(other, name)
                if (source := file_of(other)) is not None and source is not file
            ]
        return self._importers[file]


def _is_deferred(function: ast.FunctionDef) -> bool:
    """Return whether a function may run at an unknown time, because it is decorated or is a generator."""
    is_decorated = any(last_name(node) not in ("classmethod", "staticmethod") for node in function.decorator_list)
    return is_decorated or any(isinstance(node, ast.Yield | ast.YieldFrom) for node in ast.walk(function))


def _imports(namespace: dict[str, Any], module_name: str) -> bool:
    """Return whether a namespace refers to the named module, or to an object from it."""
    for value in list(namespace.values()):
        kind = type(value)  # `isinstance` would run the code of a lazy object
        if kind is ModuleType and f"{module_name}.".startswith(f"{value.__name__}."):
            return True
        if getattr(value if issubclass(kind, FunctionType | type) else kind, "__module__", None) == module_name:
            return True
    return False
