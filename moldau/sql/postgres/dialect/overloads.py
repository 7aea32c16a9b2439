"""Chooses among the signatures of a function, and finds common types, as PostgreSQL's type conversion does."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from moldau.sql.postgres.dialect.errors import mismatch
from moldau.sql.postgres.dialect.model import MOMENTS, NUMBERS, STRINGS, TEXT, UNKNOWN, Type, numeric
from moldau.sql.postgres.dialect.source_types import RANGE_BOUNDS
from moldau.sql.postgres.dialect.table import RULES, Rule

INTEGER_DIGITS = {"int2": 5, "int4": 10, "int8": 19}
_PREFERRED = ("float8", "text", "timestamptz", "bool", "interval")
_IMPLICIT = {
    (source.name, target.name)
    for group in (NUMBERS, MOMENTS, STRINGS)
    for index, source in enumerate(group)
    for target in group[index + 1 :]
} | {("time", "interval"), ("enum", "text"), ("enum", "varchar"), ("bpchar", "text"), ("varchar", "bpchar")}


def is_operator(name: str) -> bool:
    """Return whether a rule's name is the symbol of an operator."""
    return not name.isidentifier()


def choose(name: str, types: Sequence[Type]) -> Rule | None:
    """Return the rule for arguments of these types, with one parameter for each argument, or None if none matches."""
    rules = [rule for rule in rules_for(name, len(types)) if all(map(fits, types, rule.parameters))]
    known = [kind for kind in types if kind != UNKNOWN]
    if is_operator(name) and len(known) == 1:
        same_type = "anyarray" if known[0].element else known[0].name
        rules = [rule for rule in rules if set(rule.parameters) == {same_type}] or rules
    return max(rules, key=lambda rule: _rank(rule, types), default=None)


def rules_for(name: str, count: int) -> list[Rule]:
    """Return the rules that take `count` arguments, with one parameter for each argument."""
    rules = [_expanded(rule, count) for rule in RULES.get(name, ())]
    return [rule for rule in rules if len(rule.parameters) == count]


def common_type(types: Sequence[Type]) -> Type:
    """Return the type of an expression such as CASE, whose branches have these types."""
    known = [kind for kind in types if kind != UNKNOWN]
    if not known:
        return TEXT
    elements = [kind.element for kind in known if kind.element]
    if len(elements) == len(known):
        return common_type([kind.element or kind for kind in types]).array()
    widest = known[0]
    if all(kind in STRINGS or kind.name == "bpchar" for kind in known):
        return replace(widest, has_mixed_lengths=True) if widest.name == "bpchar" and len(types) > 1 else widest
    for kind in known:
        if (widest.name, kind.name) in _IMPLICIT:
            widest = kind
        elif not fits(kind, widest.name):
            raise mismatch(f"the types {widest.name} and {kind.name} cannot be matched; add a cast")
    if widest.name != "numeric":
        return widest
    scale = max(kind.scale for kind in known)
    digits = max(INTEGER_DIGITS.get(kind.name, kind.precision - kind.scale) for kind in known)
    return numeric(digits + scale, scale, is_padded=any(kind.is_padded or kind.scale != scale for kind in known))


def _expanded(rule: Rule, count: int) -> Rule:
    """Return a rule in which a variadic parameter is repeated for a call with `count` arguments."""
    if not rule.parameters or not rule.parameters[-1].endswith("..."):
        return rule
    fixed = rule.parameters[:-1]
    repeated = rule.parameters[-1].removesuffix("...")
    return rule._replace(parameters=fixed + (repeated,) * max(1, count - len(fixed)))


def fits(kind: Type, parameter: str) -> bool:
    """Return whether a parameter accepts a type without an explicit cast."""
    if parameter in RANGE_BOUNDS:  # the text of a range is not parsed
        return kind.name == parameter
    if kind == UNKNOWN or parameter in ("any", "anyelement", kind.name):
        return True
    if kind.element:
        return parameter == "anyarray" or (parameter.endswith("[]") and fits(kind.element, parameter[:-2]))
    return parameter == "anynonarray" or (kind.name, parameter) in _IMPLICIT


def _rank(rule: Rule, types: Sequence[Type]) -> tuple[int, ...]:
    """Return how well a rule matches. Exact types count first, and then the types that PostgreSQL prefers."""
    pairs = list(zip(types, rule.parameters, strict=True))
    return (
        sum(kind.name == parameter or (bool(kind.element) and parameter == "anyarray") for kind, parameter in pairs),
        sum(kind.name not in (parameter, "unknown") and parameter in _PREFERRED for kind, parameter in pairs),
        sum(kind == UNKNOWN and parameter == "text" for kind, parameter in pairs),
        sum(kind == UNKNOWN and parameter in _PREFERRED for kind, parameter in pairs),
    )
