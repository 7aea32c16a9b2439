"""Applies the table's rules and casts to translated expressions."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from moldau.sql.postgres.dialect.errors import invalid, mismatch, unsupported
from moldau.sql.postgres.dialect.model import (
    INTEGERS,
    JSONB,
    NUMERIC,
    STRINGS,
    TEXT,
    TYPES,
    UNKNOWN,
    Type,
    Value,
    exact_text,
    named_type,
    numeric,
    typed,
)
from moldau.sql.postgres.dialect.overloads import choose, common_type, fits, is_operator, rules_for
from moldau.sql.postgres.dialect.source_types import RANGE_BOUNDS, cast_to_enum, cast_to_text, printed, reject_opaque
from moldau.sql.postgres.dialect.table import CASTS, RULES, VOLATILE, Call, Context, Rule

_EXPRESSION_CHARACTERS_MAX = 16 << 20
# These functions and operators see the padding of a char(n).
_WITH_PADDING = ("~~", "~~*", "!~~", "!~~*", "~", "~*", "!~", "!~*", "octet_length")
_NETWORK_OPERATORS = ("<<", "<<=", ">>", ">>=", "&&")


class QueryContext(Context):
    """The state of one query's translation that rules can use.

    Attributes:
        zone: The session's time zone.
        parameter_types: The types that parameters without a declared type got from their places, by number.
    """

    def __init__(self, zone: str) -> None:
        self.zone = zone
        self.parameter_types: dict[int, Type] = {}

    def call(self, name: str, *arguments: Value) -> Value:
        return self.apply(Call(name, arguments, self))[0]

    def apply(self, call: Call) -> tuple[Value, Rule]:
        """Translate a call, and also return its rule. The value of a set-returning function is a list."""
        if call.name in _WITH_PADDING and call.arguments and call.arguments[0].type.name == "bpchar":
            call = replace(call, arguments=(printed(call.arguments[0]), *call.arguments[1:]))
        rule = choose(call.name, [argument.type for argument in call.arguments])
        if rule is None:
            for argument in call.arguments:
                reject_opaque(argument.type)
            if call.name in _NETWORK_OPERATORS and any(argument.type.name == "inet" for argument in call.arguments):
                advice = "compare with a network's first and last address, as in ip BETWEEN '10.0.0.0' AND '10.0.0.255'"
                raise unsupported(f"{call.name} for the type inet", advice)
            raise mismatch(_no_match(call))
        element = self._element_type(call, rule)
        polymorphic = {"anyelement": element, "anyarray": element.array(), "record": Type("native", "STRUCT")}
        polymorphic |= {argument.type.name: argument.type for argument in call.arguments if argument.type.source}
        arguments = []
        for argument, parameter in zip(call.arguments, rule.parameters, strict=True):
            if parameter in ("any", "anynonarray"):
                arguments.append(argument)
            else:
                arguments.append(self.cast(argument, polymorphic.get(parameter) or named_type(parameter)))
        result = (rule.rewrite or unchanged)(replace(call, arguments=tuple(arguments)))
        _check_repetition(call, str(result))
        if isinstance(result, Value):
            return result, rule
        name = rule.result.removeprefix("setof ")
        kind = polymorphic.get(name) or named_type(name)
        if kind == NUMERIC:
            kind = arguments[0].type
        if name != rule.result:
            kind = kind.array()
        if kind.name in ("native", "bool"):
            return Value(f"({result})", kind), rule
        return typed(result, kind), rule

    def cast(self, value: Value, target: Type) -> Value:
        source = value.type
        if source == target or (source.name == target.name and NUMERIC in (target, target.element)):
            return value
        if value.is_null or value.parameter:
            return self._null(value, target)
        is_text = source in STRINGS or source == UNKNOWN
        if is_text and target.name == "inet":
            return Value(f"py_inet({value})", target)
        if is_text and target.name == "enum":
            return cast_to_enum(value, target)
        if (target in STRINGS or target.source) and (is_text or source.name == target.name):
            return replace(value, type=target)
        if source.source:
            return self.cast(cast_to_text(value), target)
        convert = CASTS.get((_cast_name(source), _cast_name(target)))
        if convert is None and "native" not in (source.name, target.name):
            raise unsupported(f"a cast from {source.name} to {target.name}", _conversion_advice(source, target.name))
        if convert is None and source.name == "native":
            return self._from_native(value, target)
        try:
            result = convert(self, value, target) if convert else value.sql
        except ValueError as error:
            raise invalid(str(error)) from None
        if isinstance(result, str):
            result = typed(result, target)
        if result.literal is None and (source == UNKNOWN or (source in INTEGERS and target in INTEGERS)):
            result = replace(result, literal=value.literal)
        return replace(result, type=target) if target in STRINGS else result

    def unify(self, values: Sequence[Value]) -> list[Value]:
        kind = self.common_type(values)
        converted = [self.cast(value, kind) for value in values]
        if not kind.is_padded:
            return converted
        texts = [exact_text(self.cast(value, NUMERIC)) for value in values]
        return [replace(value, text=text) for value, text in zip(converted, texts, strict=True)]

    def common_type(self, values: Sequence[Value]) -> Type:
        """Return the common type of values. A numeric also has room for the digits of string literals."""
        types = [value.type for value in values]
        kind = common_type(types)
        if kind.name in ("numeric", "numeric[]"):
            literals = [value for value in values if value.type == UNKNOWN and value.literal is not None]
            kind = common_type(types + [self.cast(value, named_type(kind.name)).type for value in literals])
        return kind

    def _from_native(self, value: Value, target: Type) -> Value:
        """Translate a cast from a type that only DuckDB has."""
        if target in STRINGS and value.type.is_object:
            return self.cast(Value(f"to_json({value})", JSONB), target)
        if target in STRINGS and value.type.duckdb.startswith(("STRUCT", "TUPLE")):
            raise unsupported("the text of a row or struct", "use to_json")
        if target in STRINGS and value.type.duckdb.endswith("]"):
            raise unsupported("the text of a nested array", "use to_json")
        return self.cast(typed(value, TEXT), target) if target == NUMERIC else typed(value, target)

    def _null(self, value: Value, target: Type) -> Value:
        """Give a type to NULL, or to a parameter whose value is not known yet."""
        if value.parameter:
            self.parameter_types.setdefault(value.parameter, target)
        if NUMERIC in (target, target.element):
            target = numeric(1, 0).array() if target.element else numeric(1, 0)
        return replace(value, sql=f"CAST(NULL AS {target.duckdb})", type=target)

    def _element_type(self, call: Call, rule: Rule) -> Type:
        """Return the type that `anyelement` means in a call."""
        pairs = list(zip(call.arguments, rule.parameters, strict=True))
        elements = [argument for argument, parameter in pairs if parameter == "anyelement"]
        arrays = [argument for argument, parameter in pairs if parameter == "anyarray"]
        elements += [Value("", array.type.element) for array in arrays if array.type.element]
        kind = self.common_type(elements)
        if arrays and kind.name == "numeric":
            return self.common_type([Value("", kind.array()), *arrays]).element or kind
        return kind


def unchanged(call: Call) -> str:
    """Return a call of DuckDB's function or operator with the same name."""
    if not is_operator(call.name):
        return call.aggregate(f'"{call.name}"', *call.arguments)
    if len(call.arguments) == 1:
        return f"{call.name} {call.arguments[0]}"
    return f"{call.arguments[0]} {call.name} {call.arguments[1]}"


def _check_repetition(call: Call, sql: str) -> None:
    """Reject a translation that repeats a random argument, or that has grown too large by repeating its arguments."""
    if len(sql) > _EXPRESSION_CHARACTERS_MAX:
        raise unsupported("such a large expression", "compute its parts in a subquery")
    random_calls = len(VOLATILE.findall(call.aggregate("", *call.arguments)))
    if 0 < random_calls < len(VOLATILE.findall(sql)):
        raise unsupported(f"a random argument of {call.name}", "compute it in a subquery")


def _cast_name(kind: Type) -> str:
    if kind.element:
        return "anyarray"
    return TEXT.name if kind in STRINGS or kind == UNKNOWN else kind.name


def _no_match(call: Call) -> str:
    types = [argument.type for argument in call.arguments]
    signature = f"{call.name}({', '.join(kind.name for kind in types)})"
    return f"No function or operator {signature} is supported in the postgres dialect; {_call_advice(call.name, types)}"


def _call_advice(name: str, types: Sequence[Type]) -> str:
    """Return how to repair a call that matches no rule. A cast is advised only if the dialect has that cast."""
    if name not in RULES:
        return "check the types, and add a cast"
    # No cast gives a range, so such a signature would be useless advice.
    rules = [rule for rule in RULES[name] if RANGE_BOUNDS.keys().isdisjoint(rule.parameters)]
    if not rules:
        return "it needs a range column of a captured table"
    if not any(rule.parameters for rule in rules):
        return "it takes no arguments"
    candidates = rules_for(name, len(types))
    if castable := [rule for rule in candidates if all(map(_can_cast, types, rule.parameters))]:
        if is_operator(name):
            return "check the types, and add a cast"
        return f"cast the arguments to {_signatures(castable, types)}"
    for rule in sorted(candidates, key=lambda rule: "jsonb" not in rule.parameters):
        pairs = zip(types, rule.parameters, strict=True)
        advice = [_conversion_advice(kind, parameter) for kind, parameter in pairs if not _can_cast(kind, parameter)]
        if all(advice):
            return advice[0]
    if is_operator(name):
        return "check the types"
    return "it takes " + " or ".join(f"({', '.join(rule.parameters)})" for rule in rules)


def _signatures(rules: Sequence[Rule], types: Sequence[Type]) -> str:
    """Return the parameters of rules as text. An argument's own type replaces a name such as `anyarray`."""
    signatures = []
    for rule in rules:
        pairs = zip(types, rule.parameters, strict=True)
        names = [kind.name if parameter.startswith("any") else parameter for kind, parameter in pairs]
        signatures.append(f"({', '.join(names)})")
    return " or ".join(signatures)


def _can_cast(kind: Type, parameter: str) -> bool:
    """Return whether a parameter accepts a type, or the result of one cast from that type."""
    if fits(kind, parameter):
        return True
    if parameter.removesuffix("[]") not in TYPES:
        return False
    target = named_type(parameter)
    if kind.element and target.element:
        return _can_cast(kind.element, target.element.name)
    source = TEXT if kind.source else kind
    return {source, target} <= set(STRINGS) or (_cast_name(source), _cast_name(target)) in CASTS


def _conversion_advice(source: Type, target: str) -> str:
    """Return what to write where no cast leads to the type `target`, or an empty string if nothing is known."""
    if target in ("json", "jsonb"):
        return f"convert the {source.name} with to_{target}(...)"
    if source.name in ("json", "jsonb") and target.endswith(("anyarray", "[]")):
        elements = f"{source.name}_array_elements"
        return f"use {elements}(...) for its rows, or ARRAY(SELECT {elements}_text(...)) for an array"
    return ""
