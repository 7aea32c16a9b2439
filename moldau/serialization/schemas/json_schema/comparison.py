"""Checks whether a reader's JSON Schema allows every value that a writer's schema allows.

The writer's schema is flattened into *leaves*: schemas without `$ref` and `allOf` that all apply to the same value.
Each alternative of `anyOf`, `oneOf` or `if` gives its own set of leaves. Each set must imply all of the reader's
constraints. If that cannot be proved, the schemas count as incompatible.

As in Confluent's registry, there are two exceptions. First, a new required property is accepted if it has a default.
Second, the branches of a `oneOf` are assumed not to overlap. But if Moldau can prove that the data matches several
branches, it reports a difference. Confluent does not.

Differences have Confluent's names wherever Confluent has a name for them.
"""

from __future__ import annotations

import math
import re
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import compress
from typing import Any, Final

from moldau.serialization.schemas import limits
from moldau.serialization.schemas.differences import SchemaDifference
from moldau.serialization.schemas.errors import SchemaError, excerpt
from moldau.serialization.schemas.json_schema import constraints, discriminators
from moldau.serialization.schemas.json_schema.discriminators import Discriminators
from moldau.serialization.schemas.json_schema.documents import REF_KEYWORDS, SchemaNode
from moldau.serialization.schemas.json_schema.equivalence import SchemaEquivalence
from moldau.serialization.schemas.json_schema.patterns import compiled

# These keywords are compared as a whole: the writer's schema must have an equivalent value.
_OPAQUE: Final = {
    "array": ("contains", "unevaluatedItems"),
    "object": ("dependencies", "dependentRequired", "dependentSchemas", "propertyNames", "unevaluatedProperties"),
}
# Each entry in these keywords is a separate constraint.
_BY_NAME: Final = ("dependencies", "dependentRequired", "dependentSchemas")
_CLOSED: Final = '"additionalProperties": false'
_MEMBER: Final = re.compile(r"/(?:properties|required)/([^/]+)|/(items)|/additionalProperties|/patternProperties/[^/]*")


def differences(reader: SchemaNode, writer: SchemaNode, *, lenient: bool = False) -> list[SchemaDifference]:
    """Return the reasons why the reader's schema may reject the writer's data. The list may be empty.

    `lenient` assumes that producers write only declared properties, and that consumers ignore unknown properties.
    """
    return _JsonSchemaComparison(lenient).check((writer,), reader, "#")


def _difference(kind: str, path: str, why: str, written: str = "", read: str = "") -> SchemaDifference:
    """Create a SchemaDifference, deriving the field's path in the data from its path in the schema."""
    steps = map(_data_step, _MEMBER.finditer(path))
    return SchemaDifference(kind, path, why, "".join(steps).removeprefix("."), written, read)


class _JsonSchemaComparison:
    """Runs one compatibility check of two JSON Schemas, with cached results and a limit on its steps."""

    def __init__(self, lenient: bool) -> None:
        self.lenient = lenient
        self._found: dict[tuple[int, frozenset[int]], list[SchemaDifference]] = {}
        self._cost = 0
        self._sameness = SchemaEquivalence()
        # Keeps the schemas that the comparison builds, for reuse. Results are cached by a schema's id(), so building an
        # equal schema again would miss that cache.
        self._made: dict[tuple[int, str], dict[str, Any]] = {}
        self._marks: dict[int, tuple[Discriminators, Discriminators]] = {}

    def check(self, written: Iterable[SchemaNode], reader: SchemaNode, path: str) -> list[SchemaDifference]:
        """Return the reasons why `reader` rejects values that satisfy all the schemas in `written`.

        In recursive schemas, a pair can be reached again while it is still being compared. That second visit reports
        nothing, because the first visit reports the differences.
        """
        written = list(written)
        if reader.schema is True or reader.schema == {} or any(self._sameness.same(node, reader) for node in written):
            return []
        leaves = self.flat(written)
        if leaves is None:
            return []
        key = (id(reader.schema), frozenset(id(leaf.schema) for leaf in leaves))
        known = self._found.get(key)
        if known is not None:
            return known[:1]
        self._cost += 1 + len(leaves)
        if self._cost > limits.MAX_COMPARISONS:
            raise SchemaError(f"the schemas are too large to compare: over {limits.MAX_COMPARISONS:,} steps")
        self._found[key] = []
        self._found[key] = reasons = list(self._compare(leaves, reader, path))
        return reasons

    def _compare(self, leaves: list[SchemaNode], reader: SchemaNode, path: str) -> Iterator[SchemaDifference]:
        """Yield the reader's constraints that any alternative of the writer's schemas may violate."""
        if not constraints.types(leaves):
            return
        alternatives = list(self._alternatives(leaves))
        if alternatives:
            for alternative in alternatives:
                yield from self.check(alternative, reader, path)
            return
        parts = self.flat([reader])
        if parts is None:
            why = "this schema allows no value here, but the data may have a value"
            yield _difference("TYPE_NARROWED", path, why, "any value", "no value")
            return
        for part in parts:
            yield from _ReaderConstraints(self, leaves, part, path).unmet()

    def flat(self, nodes: Iterable[SchemaNode]) -> list[SchemaNode] | None:
        """Expand references and `allOf` into a flat list of schemas. Return None if one of them is `false`."""
        leaves: dict[int, SchemaNode] = {}
        waiting = list(nodes)[::-1]
        seen = set()
        while waiting:
            node = waiting.pop()
            if node.schema is False:
                return None
            if node.schema is True or id(node.schema) in seen:
                continue
            seen.add(id(node.schema))
            refs = [node.schema[key] for key in REF_KEYWORDS if isinstance(node.schema.get(key), str)]
            waiting += [node.target(ref) for ref in refs]
            if refs and node.ref_hides_siblings:
                continue
            waiting += [node.at(schema) for schema in node.schema.get("allOf", ())]
            if refs or "allOf" in node.schema:
                node = self._without(node, (*REF_KEYWORDS, "allOf"))
            if node.schema.keys() != {constraints.APPLIED}:
                leaves[id(node.schema)] = node
        return list(leaves.values())

    def _alternatives(self, leaves: list[SchemaNode]) -> Iterator[list[SchemaNode]]:
        """Expand the first `anyOf`, `oneOf` or `if` in the schemas, and yield a list of schemas per branch."""
        for index, leaf in enumerate(leaves):
            others = leaves[:index] + leaves[index + 1 :]
            for key in ("anyOf", "oneOf"):
                if key in leaf.schema:
                    rest = self._without(leaf, (key,))
                    yield from ([*others, rest, leaf.at(branch)] for branch in leaf.schema[key])
                    return
            if "if" in leaf.schema:
                rest = self._without(leaf, ("if",))
                yield [*others, rest, leaf.at(leaf.schema["if"]), leaf.at(leaf.schema.get("then", True))]
                yield [*others, rest, leaf.at(leaf.schema.get("else", True))]
                return

    def _without(self, node: SchemaNode, keys: tuple[str, ...]) -> SchemaNode:
        """Return a copy of a schema without these keywords. Repeated calls return the same cached copy."""
        purpose = keys[-1]
        reduced = self._made.get((id(node.schema), purpose))
        if reduced is None:
            reduced = {name: value for name, value in node.schema.items() if name not in keys}
            reduced[constraints.APPLIED] = True
            self._made[id(node.schema), purpose] = reduced
            # Keep the original schema alive. Its id() is a cache key, and Python could otherwise reuse that id.
            self._made[id(reduced), "kept"] = node.schema
        return node.at(reduced)

    def discriminators_of(self, branch: SchemaNode) -> tuple[Discriminators, Discriminators]:
        """Return the properties that distinguish this branch of a union from the other branches.

        The first result applies if the branch is in the writer's schema, and the second if it is in the reader's.
        """
        if id(branch.schema) not in self._marks:
            leaves = self.flat([branch]) or []
            self._marks[id(branch.schema)] = discriminators.of_writer(leaves), discriminators.of_reader(leaves)
        return self._marks[id(branch.schema)]

    def of_type(self, node: SchemaNode, name: str) -> SchemaNode:
        """Return a schema that allows only the type `name`."""
        schema: Any = {"type": "number", "not": {"type": "integer"}} if name == "fraction" else {"type": name}
        return node.at(self._made.setdefault((0, name), schema))

    def any_of(self, node: SchemaNode, schemas: Sequence[Any], purpose: str) -> SchemaNode:
        """Return a cached `anyOf` schema with these branches."""
        return node.at(self._made.setdefault((id(node.schema), purpose), {"anyOf": list(schemas)}))

    def same_entries(self, leaves: list[SchemaNode], part: SchemaNode, key: str) -> bool:
        """Return whether the writer's schemas guarantee every entry of the reader's keyword `key`.

        This is for keywords with one entry per property, such as `dependencies`.
        """

        def has(leaf: SchemaNode, name: str) -> bool:
            """Return whether a writer's schema guarantees what the reader's keyword requires for one property."""
            theirs, ours = leaf.schema.get(key, {}), part.schema[key][name]
            if name not in theirs:
                return False
            if isinstance(ours, list) and isinstance(theirs[name], list):
                return set(ours) <= set(theirs[name])
            return self._sameness.same(leaf.at(theirs[name]), part.at(ours))

        return all(any(has(leaf, name) for leaf in leaves) for name in part.schema[key])

    def same_keyword(self, leaves: list[SchemaNode], part: SchemaNode, key: str) -> bool:
        """Return whether the keyword `key` means the same in one of the writer's schemas as in the reader's schema."""
        return any(key in leaf.schema and self._sameness.same_keyword(leaf, part, key) for leaf in leaves)


@dataclass
class _ReaderConstraints:
    """Checks the constraints of one reader schema against the writer's set of schemas."""

    comparison: _JsonSchemaComparison
    leaves: list[SchemaNode]
    part: SchemaNode
    path: str

    def __post_init__(self) -> None:
        """Collect the values and types that the writer's JSON schemas allow, to check them against the reader."""
        self._schema: dict[str, Any] = self.part.schema
        self._values = constraints.values(self.leaves)
        self._types = constraints.types(self.leaves)

    def unmet(self) -> Iterator[SchemaDifference]:
        """Yield a difference for each constraint of the reader that the writer's data may violate."""
        refused = self._types - constraints.named_types(self._schema)
        if refused:
            allowed = self._schema["type"]
            shown = allowed if isinstance(allowed, str) else ", ".join(allowed)
            yield self._difference(
                "TYPE_NARROWED" if self._types - refused else "TYPE_CHANGED",
                f"the data may have {_type_names(refused)}, but this schema allows only {shown}",
                _type_names(self._types),
                shown.replace(", ", " or "),
            )
            if refused == self._types:
                return
        yield from self._listed()
        if "integer" in self._types or "fraction" in self._types:
            yield from self._numbers()
        if "string" in self._types:
            yield from self._pattern()
        yield from self._sizes()
        yield from self._opaque()
        yield from self._choices()
        if "array" in self._types:
            yield from self._items()
        if "object" in self._types:
            yield from self._properties()

    def _difference(self, kind: str, why: str, written: str = "", read: object = "") -> SchemaDifference:
        return _difference(kind, self.path, why, written, str(read))

    def _written(self, keyword: str) -> list[Any]:
        """Return the values of a keyword in the writer's schemas."""
        return [leaf.schema[keyword] for leaf in self.leaves if keyword in leaf.schema]

    def _listed(self) -> Iterator[SchemaDifference]:
        """Yield a difference if the data may have values outside the reader's `enum` or `const`."""
        allowed = constraints.listed(self._schema)
        if allowed is None:
            return
        texts = set(map(constraints.canonical, allowed))
        possible = self._values
        if possible is None and self._types <= {"null", "boolean"}:
            possible = [value for value in (None, True, False) if constraints.type_of(value) in self._types]
        if possible is None:
            yield self._difference(
                "ENUM_ARRAY_ADDED", "the data may have any value, but this schema allows only the listed values"
            )
            return
        lost = [text for text in map(constraints.canonical, possible) if text not in texts]
        if lost:
            shown = excerpt(", ".join(lost), 200)
            yield self._difference("ENUM_ARRAY_NARROWED", f"the data may have {shown}; keep these values", shown)

    def _numbers(self) -> Iterator[SchemaDifference]:
        """Yield differences if the data may violate the reader's minimum, maximum or `multipleOf`."""
        numbers = [value for value in self._values or () if constraints.type_of(value) in ("integer", "fraction")]
        # If `enum` or `const` lists the writer's values, the smallest and largest value act as bounds.
        schemas = [leaf.schema for leaf in self.leaves]
        schemas += [{"minimum": min(numbers), "maximum": max(numbers)}] if numbers else []
        least = constraints.lower(self._schema)
        most = constraints.upper(self._schema)
        lowers = filter(None, map(constraints.lower, schemas))
        uppers = filter(None, map(constraints.upper, schemas))
        if least is not None and not any(bound >= least for bound in lowers):
            yield self._difference("MINIMUM_INCREASED", f"the data may have numbers below {least[0]}", read=least[0])
        if most is not None and not any(
            bound[0] < most[0] or (bound[0] == most[0] and bound[1] >= most[1]) for bound in uppers
        ):
            yield self._difference("MAXIMUM_DECREASED", f"the data may have numbers above {most[0]}", read=most[0])
        step = self._schema.get("multipleOf")
        if step is not None and not (step == 1 and "fraction" not in self._types):
            steps = self._written("multipleOf")
            if not any(other == step or (type(other) is type(step) is int and other % step == 0) for other in steps):
                why = f"the data may have numbers that are not multiples of {step}"
                yield self._difference("MULTIPLE_OF_CHANGED", why, read=step)

    def _pattern(self) -> Iterator[SchemaDifference]:
        """Yield a difference if the data may have strings that do not match the reader's `pattern`."""
        source = self._schema.get("pattern")
        if source is None or source in self._written("pattern"):
            return
        pattern = compiled(source)
        texts = [value for value in self._values or () if isinstance(value, str)]
        if not texts or pattern is None or not all(map(pattern.search, texts)):
            shown = excerpt(source, 200)
            why = f"the data may have strings that do not match {shown}; keep the pattern"
            yield self._difference("PATTERN_CHANGED", why, read=shown)

    def _sizes(self) -> Iterator[SchemaDifference]:
        """Yield differences if the data may violate the reader's limits on lengths and member counts."""
        for name, (least, most) in constraints.SIZES.items():
            if name not in self._types:
                continue
            sizes = [len(value) for value in self._values or () if constraints.type_of(value) == name]
            minimums = self._written(least)
            maximums = self._written(most)
            if sizes:
                minimums.append(min(sizes))
                maximums.append(max(sizes))
            if name == "object":
                minimums += [len(set(names or ())) for names in self._written("required")]
            if (wanted := self._schema.get(least)) and max(minimums, default=0) < wanted:
                why = f"the data's length or size may be less than {wanted}"
                yield self._difference(f"{_upper_snake(least)}_INCREASED", why, read=wanted)
            if (wanted := self._schema.get(most)) is not None and min(maximums, default=math.inf) > wanted:
                why = f"the data's length or size may be more than {wanted}"
                yield self._difference(f"{_upper_snake(most)}_DECREASED", why, read=wanted)

    def _opaque(self) -> Iterator[SchemaDifference]:
        """Yield a difference for each new or changed keyword that is compared as a whole."""
        for key in (key for name, keys in _OPAQUE.items() if name in self._types for key in keys):
            if key in self._schema and self._schema[key] not in (True, {}) and not self._has_same(key):
                why = f'"{key}" is new or was changed, so the data may not satisfy it'
                yield self._difference(f"{_upper_snake(key)}_CHANGED", why, read=key)

    def _has_same(self, key: str) -> bool:
        """Return whether the writer satisfies the reader's keyword `key`, or another check covers it."""
        if key == "unevaluatedItems":
            # If `unevaluatedItems` just describes the items after the positional items, `_items` checks it. Otherwise
            # its meaning depends on the whole schema, and the two schemas are not equal, so report a difference.
            return not self.part.ref_hides_siblings and constraints.has_plain_tail(self._schema)
        if key == "contains":
            return self._contains_holds()
        if key == "unevaluatedProperties":
            # In these cases, the keyword is already covered by the check of additionalProperties.
            return "additionalProperties" in self._schema or not constraints.has_applicators(self._schema)
        if key in _BY_NAME:
            return self.comparison.same_entries(self.leaves, self.part, key)
        return self.comparison.same_keyword(self.leaves, self.part, key)

    def _contains_holds(self) -> bool:
        """Return whether every array of the writer satisfies the reader's `contains` and its bounds."""
        wanted = self.part.at(self._schema["contains"])
        least, most = _contains_range(self.part)
        has_enough = least == 0
        has_few = most == math.inf
        for leaf in self.leaves:
            if "contains" not in leaf.schema:
                continue
            low, high = _contains_range(leaf)
            if low >= least and not self.comparison.check([leaf.at(leaf.schema["contains"])], wanted, self.path):
                has_enough = True
            if high <= most and self.comparison.same_keyword([leaf], self.part, "contains"):
                has_few = True
        return has_enough and has_few

    def _choices(self) -> Iterator[SchemaDifference]:
        """Yield the differences for the reader's `anyOf`, `oneOf`, `not` and `if`."""
        for key in ("anyOf", "oneOf"):
            if key in self._schema and not self.comparison.same_keyword(self.leaves, self.part, key):
                yield from self._choice(key, self.leaves, self._types)
        if "not" in self._schema and not self.comparison.same_keyword(self.leaves, self.part, "not"):
            excluded = self._schema["not"]
            types = constraints.named_types(excluded) if _is_type(excluded) else None
            before = map(constraints.named_types, filter(_is_type, self._written("not")))
            if types is None or (self._types & types and not any(types <= banned for banned in before)):
                yield self._difference("NOT_TYPE_NARROWED", 'the data may have values that the "not" keyword excludes')
        if "if" in self._schema:
            for key in ("then", "else"):
                inner = self.part.at(self._schema.get(key, True))
                yield from self.comparison.check(self.leaves, inner, f"{self.path}/{key}")

    def _choice(self, key: str, leaves: list[SchemaNode], types: frozenset[str]) -> Iterator[SchemaDifference]:
        """Yield a difference if the data fits no branch of the reader's union, or several branches of a `oneOf`.

        `key` is "anyOf" or "oneOf". Most branches are ruled out quickly by a distinguishing property, such as a
        constant "type" field.
        """
        branches = [self.part.at(branch) for branch in self._schema[key]]
        data = discriminators.of_writer(leaves)
        near = [not discriminators.differ(data, self.comparison.discriminators_of(branch)[1]) for branch in branches]
        reasons = [
            self.comparison.check(leaves, branch, f"{self.path}/{key}/{index}")
            if near[index] or not any(near)
            else [self._difference("SUM_TYPE_NARROWED", "a discriminator excludes this branch")]
            for index, branch in enumerate(branches)
        ]
        fitting = reasons.count([])
        if not fitting and len(types) > 1:
            # Values of different types may fit different branches.
            for name in sorted(types):
                yield from self._choice(key, [*leaves, self.comparison.of_type(self.part, name)], frozenset((name,)))
        elif not fitting:
            candidates = list(compress(reasons, near))
            nearest = min(candidates or reasons, key=len)
            kinds = _type_names(types)
            why = f"no branch of {key} allows every {kinds} in the data; closest branch: {nearest[0]}"
            failure = self._difference("SUM_TYPE_NARROWED", why, kinds, key)
            # Take the causes only from branches of the right type. The other branches would just report a type
            # mismatch.
            inside = [
                errors
                for errors in candidates
                if not any(error.kind.startswith("TYPE_") and error.field == failure.field for error in errors)
            ]
            causes = min(inside, key=len, default=[])
            yield failure._replace(causes=tuple(causes))
        elif key == "oneOf" and (fitting > 1 or self._is_covered(branches, reasons.index([]), types)):
            yield self._difference(
                "SUM_TYPE_CHANGED", "the data matches more than one branch of oneOf, but may match only one; use anyOf"
            )

    def _is_covered(self, branches: list[SchemaNode], fitting: int, types: frozenset[str]) -> bool:
        """Return whether another branch of a `oneOf` overlaps the branch at index `fitting`.

        Another branch overlaps if all its values of some type, for example all its strings, also match the branch
        `fitting`. Such values match two branches, which `oneOf` forbids.
        """
        comparison = self.comparison
        reader = branches[fitting]
        _, accepted = comparison.discriminators_of(reader)
        return any(
            index != fitting
            and isinstance(branch.schema, dict)
            and types & constraints.named_types(branch.schema)
            and not discriminators.differ(comparison.discriminators_of(branch)[0], accepted)
            and any(not comparison.check(data, reader, self.path) for data in self._parts(branch, types))
            for index, branch in enumerate(branches)
        )

    def _parts(self, branch: SchemaNode, types: frozenset[str]) -> Iterator[tuple[SchemaNode, ...]]:
        """Yield a union's branch, and then its variants. Each variant restricts the branch to one of `types`.

        A branch with `anyOf`, `oneOf` or `if` gets no variants, because a variant might allow no value at all.
        """
        yield (branch,)
        leaves = self.comparison.flat([branch]) or []
        if leaves and not any(key in leaf.schema for leaf in leaves for key in ("anyOf", "oneOf", "if")):
            for name in sorted(types & constraints.types(leaves)):
                yield branch, self.comparison.of_type(self.part, name)

    def _items(self) -> Iterator[SchemaDifference]:
        """Yield the differences in the items of arrays, position by position."""
        if self._schema.get("uniqueItems") and not any(self._written("uniqueItems")):
            yield self._difference("UNIQUE_ITEMS_ADDED", "the data may have duplicate items")
        first, _ = constraints.items(self._schema)
        described = max([len(first), *(len(constraints.items(leaf.schema)[0]) for leaf in self.leaves)])
        most = min(self._written("maxItems"), default=described + 1)
        for index in [*range(min(described, most)), *([None] if most > described else [])]:
            (reader,) = constraints.item([self.part], index)
            place = f"{self.path}/items" + ("" if index is None else f"/{index}")
            yield from self.comparison.check(constraints.item(self.leaves, index), reader, place)

    def _properties(self) -> Iterator[SchemaDifference]:
        """Yield the differences in the named, additional and required properties of objects."""
        named = dict.fromkeys(name for leaf in self.leaves for name in leaf.schema.get("properties", {}))
        ours = self._schema.get("properties", {})
        always = {name for leaf in self.leaves for name in leaf.schema.get("required") or ()}
        for name in dict.fromkeys((*named, *ours)):
            if self.comparison.lenient and (name not in named or (name not in ours and name not in always)):
                continue
            yield from self._property(name, was_named=name in named, is_named=name in ours)
        if not (self.comparison.lenient and constraints.additional(self._schema) is False):
            yield from self._other_properties()
        for name in constraints.required(self._schema):
            described = ours.get(name)
            if name not in always and not (isinstance(described, dict) and "default" in described):
                why = f'the data may lack {excerpt(name)}; do not require it, or give it a "default"'
                yield _difference("REQUIRED_ATTRIBUTE_ADDED", f"{self.path}/required/{excerpt(name)}", why)

    def _property(self, name: str, *, was_named: bool, is_named: bool) -> Iterator[SchemaDifference]:
        """Yield the differences in one property of an object.

        `was_named` says whether the writer's schema declares the property, and `is_named` whether the reader's does.
        """
        written = constraints.written_member(self.leaves, name)
        shown = excerpt(name)
        path = f"{self.path}/properties/{shown}"
        readers = constraints.read_member(self.part, name)
        reasons = [reason for reader in readers for reason in self.comparison.check(written, reader, path)]
        if not reasons or is_named == was_named:
            yield from reasons
            return
        if is_named and all(node.schema in (True, {}) for node in written):
            kind = "PROPERTY_ADDED_TO_OPEN_CONTENT_MODEL"
            why = (
                f"the other schema does not declare {shown}, but allows any property, so the data may have {shown} "
                f"with another type; a property can only be added if the other schema has {_CLOSED} (the default is "
                "true)"
            )
        elif is_named:
            kind = "PROPERTY_ADDED_NOT_COVERED_BY_PARTIALLY_OPEN_CONTENT_MODEL"
            why = f"the data may already have {shown}, through additionalProperties or patternProperties; {reasons[0]}"
        elif constraints.additional(self._schema) is False:
            kind = "PROPERTY_REMOVED_FROM_CLOSED_CONTENT_MODEL"
            why = (
                f"the data may have {shown}, and this schema has {_CLOSED}; keep the property, or allow additional ones"
            )
        else:
            kind = "PROPERTY_REMOVED_NOT_COVERED_BY_PARTIALLY_OPEN_CONTENT_MODEL"
            why = f"the data may have {shown}, but additionalProperties or patternProperties rejects it; {reasons[0]}"
        yield _difference(kind, path, why)

    def _other_properties(self) -> Iterator[SchemaDifference]:
        """Yield the differences in the properties that neither schema declares by name."""
        ours = self._schema.get("patternProperties", {})
        for source, schema in ours.items():
            written = [self._covering(leaf, source, ours) for leaf in self.leaves]
            path = f"{self.path}/patternProperties/{excerpt(source)}"
            yield from self.comparison.check(written, self.part.at(schema), path)
        reader = constraints.additional(self._schema)
        written = [self._covering(leaf, None, ours) for leaf in self.leaves]
        reasons = self.comparison.check(written, self.part.at(reader), f"{self.path}/additionalProperties")
        if reasons and reader is False:
            yield self._difference(
                "ADDITIONAL_PROPERTIES_REMOVED",
                f"the data may have undeclared properties, but this schema has {_CLOSED}; remove that keyword (an "
                "open schema cannot be closed later)",
            )
        elif reasons:
            yield self._difference("ADDITIONAL_PROPERTIES_NARROWED", str(reasons[0]))

    def _covering(self, leaf: SchemaNode, source: str | None, ours: dict[str, Any]) -> SchemaNode:
        """Return the writer's schema for the properties whose names match the reader's pattern `source`.

        If `source` is None, return the schema for names that match none of the reader's patterns.
        """
        patterns = leaf.schema.get("patternProperties", {})
        if source in patterns:
            return leaf.at(patterns[source])
        others = [schema for pattern, schema in patterns.items() if pattern not in ours]
        rest = constraints.additional(leaf.schema)
        if not others:
            return leaf.at(rest)
        # The cache key includes the reader's patterns, because they decide which of the writer's patterns remain.
        return self.comparison.any_of(leaf, [rest, *others], f"names {sorted(ours)}")


def _contains_range(node: SchemaNode) -> tuple[float, float]:
    """Return the minimum and maximum number of array items that must match a schema's `contains`."""
    if node.ref_hides_siblings:  # drafts up to 7 have no minContains or maxContains
        return 1, math.inf
    return node.schema.get("minContains", 1), node.schema.get("maxContains", math.inf)


def _is_type(schema: Any) -> bool:
    """Return whether a schema has only the keyword "type"."""
    return isinstance(schema, dict) and schema.keys() == {"type"}


def _upper_snake(key: str) -> str:
    return "".join(f"_{letter}" if letter.isupper() else letter for letter in key).upper()


def _type_names(types: Iterable[str]) -> str:
    names = sorted("number" if name == "fraction" else name for name in types)
    return " or ".join(name for name in dict.fromkeys(names) if not (name == "integer" and "number" in names))


def _data_step(member: re.Match[str]) -> str:
    """Translate one step of a path in the schema to the step in the data: a field, an array's items, or any field."""
    if member[1]:
        return f".{member[1]}"
    return "[]" if member[2] else ".*"
