"""Generates an example value for a JSON Schema.

Candidates are built from the schema's keywords, best first, and each is validated against the schema. The result
therefore also satisfies keywords that the generator ignores, such as `not`. A schema that is too complex causes an
error instead of an invalid example.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from decimal import Decimal
from itertools import chain, islice, product
from typing import Any, Final

from moldau.serialization.schemas import limits
from moldau.serialization.schemas.errors import SchemaError
from moldau.serialization.schemas.example_values import EMAIL, URL, UUID, ExampleBudget, text_for, timestamp_text
from moldau.serialization.schemas.json_schema import constraints
from moldau.serialization.schemas.json_schema.documents import REF_KEYWORDS, SchemaDocument, SchemaNode
from moldau.serialization.schemas.json_schema.patterns import compiled
from moldau.serialization.schemas.json_schema.validation import allows

Leaves = Sequence[SchemaNode]  # schemas that all apply, with their references and alternatives resolved

# How many extra candidates of a type are tried, in case items must be unique or values are excluded.
_VARIANTS: Final = 12
_PATTERN_LENGTH: Final = 200  # A string that is generated for a pattern may exceed minLength by this many characters.
# The types in order of preference, each with the keywords that suggest it.
_TYPES: Final = {
    "string": ("pattern", "format", "minLength", "maxLength"),
    "object": ("properties", "required", "additionalProperties", "patternProperties"),
    "array": ("items", "prefixItems", "minItems", "contains"),
    "fraction": ("minimum", "maximum", "exclusiveMinimum", "exclusiveMaximum", "multipleOf"),
    "integer": (),
    "boolean": (),
    "null": (),
}
# The keywords of objects and arrays. Only schemas with these keywords are checked for recursion.
_MEMBERS: Final = frozenset((*_TYPES["object"], *_TYPES["array"]))
_FORMATS: Final = {
    **dict.fromkeys(("email", "idn-email"), EMAIL),
    **dict.fromkeys(("hostname", "idn-hostname"), "example.com"),
    **dict.fromkeys(("uri", "uri-reference", "uri-template", "iri", "iri-reference", "url"), URL),
    "uuid": UUID,
    "ipv4": "192.0.2.1",
    "ipv6": "2001:db8::1",
    "duration": "PT1H",
    "json-pointer": "/name",
    "relative-json-pointer": "0/name",
    "regex": "^a+$",
}


def example(document: SchemaDocument, now_ms: int) -> Any:
    """Return a valid example value for a JSON Schema, or raise SchemaError if none is found.

    The schema's own examples and defaults are preferred. Recursive properties are left out.
    """
    for value in _JsonExample(document, now_ms).values([document.root], "", frozenset()):
        return value
    raise SchemaError("no value was found that meets all constraints of the schema")


class _JsonExample:
    """Searches for values that satisfy a JSON Schema, by generating and validating candidates."""

    def __init__(self, document: SchemaDocument, now_ms: int) -> None:
        self._document = document
        now = timestamp_text(now_ms)
        self._formats = _FORMATS | {"date-time": now, "date": now[:10], "time": now[11:]}
        self._budget = ExampleBudget()

    def values(self, nodes: Sequence[SchemaNode], name: str, outer: frozenset[int]) -> Iterator[Any]:
        """Yield distinct values that all `nodes` allow, with null last.

        `outer` holds the `id()` of the schemas of all enclosing objects and arrays. It is used to stop recursion.
        """
        seen = {"null"}
        for leaves in self._alternatives(list(nodes), [], frozenset()):
            for value in self._candidates(leaves, name, outer):
                self._budget.spend()
                text = constraints.canonical(value)
                if text not in seen and self._allowed(nodes, value):
                    yield value
                seen.add(text)
        if self._allowed(nodes, None):
            yield None

    def _allowed(self, nodes: Sequence[SchemaNode], value: Any) -> bool:
        return all(allows(self._document, node, value) for node in nodes)

    def _alternatives(self, waiting: list[SchemaNode], leaves: Leaves, seen: frozenset[int]) -> Iterator[Leaves]:
        """Yield the schemas that apply for each combination of `oneOf`, `anyOf` and `if` branches."""
        if not waiting:
            self._budget.spend()
            yield leaves
            return
        node, *rest = waiting
        schema = node.schema
        if schema is False:
            return
        if schema is True or id(schema) in seen:
            yield from self._alternatives(rest, leaves, seen)
            return
        seen |= {id(schema)}
        targets = [node.target(schema[key]) for key in REF_KEYWORDS if isinstance(schema.get(key), str)]
        if targets and node.ref_hides_siblings:
            yield from self._alternatives([*targets, *rest], leaves, seen)
            return
        conditions = (
            [[]] if "if" not in schema else [[schema["if"], schema.get("then", True)], [schema.get("else", True)]]
        )
        for one, other, condition in product(schema.get("oneOf", [True]), schema.get("anyOf", [True]), conditions):
            inner = map(node.at, (*schema.get("allOf", ()), one, other, *condition))
            yield from self._alternatives([*targets, *inner, *rest], [*leaves, node], seen)

    def _candidates(self, leaves: Leaves, name: str, outer: frozenset[int]) -> Iterator[Any]:
        """Yield unvalidated example values: the schemas' own examples first, then generated ones."""
        for leaf in leaves:
            examples = leaf.schema.get("examples")
            yield from examples if isinstance(examples, list) else ()
            if leaf.schema.get("default") not in (None, "", [], {}):
                yield leaf.schema["default"]
        listed = constraints.values(leaves)
        if listed is not None:
            yield from listed
            return
        own = frozenset(id(leaf.schema) for leaf in leaves if not _MEMBERS.isdisjoint(leaf.schema))
        is_recursive = bool(own) and own <= outer
        for kind in _types(leaves):
            if kind == "string":
                yield from self._strings(leaves, name)
            elif kind == "boolean":
                yield from (True, False)
            elif kind in ("integer", "fraction"):
                yield from _numbers(leaves, whole=kind == "integer")
            elif kind == "object" and not is_recursive:
                yield from self._objects(leaves, outer | own)
            elif kind == "array" and not is_recursive:
                yield from self._arrays(leaves, name, outer | own)

    def _strings(self, leaves: Leaves, name: str) -> Iterator[str]:
        """Yield candidate strings, based on the schemas' formats, patterns and lengths."""
        least, most = self._size(leaves, "string")
        formats = (entry for entry in _all(leaves, "format") if isinstance(entry, str))
        text = next(filter(None, map(self._formats.get, formats)), None) or text_for(name)
        yield text.ljust(least, "x")[:most]
        for pattern in filter(None, map(compiled, _all(leaves, "pattern"))):
            longest = ""
            for sample in islice(pattern.examples(least + _PATTERN_LENGTH), least + _VARIANTS):
                longest = sample
                if len(sample) >= least:
                    yield sample
            # Also try padding the sample, because a pattern need not match the whole string.
            yield from (longest.ljust(least, "x"), longest.rjust(least, "x"))
        yield from (f"{number}{text}".ljust(least, "x")[:most] for number in range(2, 2 + _VARIANTS))

    def _objects(self, leaves: Leaves, outer: frozenset[int]) -> Iterator[dict[str, Any]]:
        """Yield candidate objects: first with all properties, then with fewer optional ones."""
        least, most = self._size(leaves, "object")
        required = dict.fromkeys(name for leaf in leaves for name in constraints.required(leaf.schema))
        names = dict.fromkeys(chain(*_all(leaves, "properties"), required))
        spare = list(self._spare_names(leaves, least))
        value: dict[str, Any] = {}
        for name in (*names, *spare):
            is_wanted = name in names or (not names and not value and _describes_a_map(leaves))
            if name in required or len(value) < least or (is_wanted and not self._budget.is_low):
                members = [node for leaf in leaves for node in constraints.read_member(leaf, name)]
                value.update(zip([name], self.values(members, name, outer), strict=False))
            if name in required and name not in value:
                return
        optional = [name for name in value if name not in required]
        yield value
        for kept in dict.fromkeys((max(0, (most or 0) - len(required)), max(0, least - len(required)), 1)):
            yield {name: member for name, member in value.items() if name not in optional[kept:]}

    def _spare_names(self, leaves: Leaves, count: int) -> Iterator[str]:
        """Yield names for properties that the schema does not list."""
        rules = [leaf.at(leaf.schema["propertyNames"]) for leaf in leaves if "propertyNames" in leaf.schema]
        if rules:
            yield from islice(
                (key for key in self.values(rules, "key", frozenset()) if isinstance(key, str)), count + 1
            )
        for pattern in filter(None, map(compiled, chain(*_all(leaves, "patternProperties")))):
            yield from islice(pattern.examples(_PATTERN_LENGTH), count + 1)
        yield from (f"key{number or ''}" for number in range(count + 1))

    def _arrays(self, leaves: Leaves, name: str, outer: frozenset[int]) -> Iterator[list[Any]]:
        """Yield a candidate array, and then the same array cut to its minimum length."""
        least, most = self._size(leaves, "array")
        contained = [leaf.at(leaf.schema["contains"]) for leaf in leaves if "contains" in leaf.schema]
        matches = max(_all(leaves, "minContains"), default=1) if contained else 0
        described = max((len(constraints.items(leaf.schema)[0]) for leaf in leaves), default=0)
        is_unique = any(_all(leaves, "uniqueItems"))
        items: list[Any] = []
        for index in range(max(least, int(matches), described, 0 if self._budget.is_low else 1))[:most]:
            nodes = [*constraints.item(leaves, index), *(contained if index < matches else ())]
            candidates = (item for item in self.values(nodes, name, outer) if not (is_unique and item in items))
            items += islice(candidates, 1)
            if len(items) <= index:
                break
        yield from (items, items[:least])

    def _size(self, leaves: Leaves, kind: str) -> tuple[int, int | None]:
        """Return the minimum and maximum size for a type. Raise SchemaError if the minimum is too large."""
        least, most = (_all(leaves, key) for key in constraints.SIZES[kind])
        if max(least, default=0) > limits.MAX_EXAMPLE_STEPS:
            self._budget.spend(int(max(least)))
        return int(max(least, default=0)), int(min(most)) if most else None


def _all(leaves: Leaves, keyword: str) -> list[Any]:
    """Return the values that these schemas have for a keyword."""
    return [leaf.schema[keyword] for leaf in leaves if keyword in leaf.schema]


def _describes_a_map(leaves: Leaves) -> bool:
    return any(
        isinstance(rule, dict) for rule in _all(leaves, "additionalProperties") + _all(leaves, "patternProperties")
    )


def _types(leaves: Leaves) -> list[str]:
    """Return the allowed types, starting with the types whose keywords occur in the schemas."""
    allowed = constraints.types(leaves)
    kinds = [kind for kind in _TYPES if kind in allowed]
    return sorted(kinds, key=lambda kind: not any(_all(leaves, keyword) for keyword in _TYPES[kind]))


def _numbers(leaves: Leaves, *, whole: bool) -> Iterator[float]:
    """Yield candidate numbers near 1 or near the schemas' bounds. `whole` yields only integers."""
    low = max((bound[0] for leaf in leaves if (bound := constraints.lower(leaf.schema))), default=-math.inf)
    high = min((bound[0] for leaf in leaves if (bound := constraints.upper(leaf.schema))), default=math.inf)
    start = Decimal(str(min(max(1, low), high)))
    steps = [Decimal(str(factor)) for factor in _all(leaves, "multipleOf")]
    if not start.is_finite() or not all(step.is_finite() and step > 0 for step in steps):
        return
    if not whole and not steps:
        yield from (1.5, *([low / 2 + high / 2] if -1e300 < low <= high < 1e300 else ()))
        return
    step = math.prod(set(steps), start=Decimal(1))
    if whole:
        step = Decimal(step.as_integer_ratio()[0])
    for distance in range(_VARIANTS):
        for sign in (1, -1):
            number = (math.ceil(start / step) + sign * distance) * step
            yield int(number) if number == number.to_integral_value() else float(number)
