"""Lists the functions of continuous SQL queries. Only names and types are taken from DuckDB's catalog."""

from __future__ import annotations

import re
import textwrap
from collections import defaultdict
from collections.abc import Iterable
from typing import NamedTuple

from moldau.streams.sql.values import catalog
from tools.manual.docstrings import markdown_table

# Internals, descriptions of the database, and functions of types that no column can have.
_UNLISTED = re.compile(
    r"(icu_)?collate_.*|current_.*|(session_)?user|st_.*|vertex_.*|variant_.*|union_.*|.*_byte_comparable|json_copy_.*"
    r"|json_(de)?serialize_.*|.*duckdb.*|(get|make|replace)_type|combine|finalize|to_aggregate_state|index_key"
    r"|constant_or_null|in_search_path|remap_struct|is_histogram_other_bin|invoke"
)
# The first pattern that is found in "NAME CATEGORIES TYPES" decides.
_SUBJECTS = {
    "Conditions and types": r"^(if|nullif|switch|error|assert_true|least|greatest|typeof) |^(can_cast|cast_to|enum_)",
    "JSON": r"^\w*json",
    "Structs and maps": r"^(struct_|map|row |element_at|cardinality)",
    "Lists": r"^(list|array|range|generate_series|equi_width)|^\w+ (lambda )?list (?!.*string )",
    "Text and bytes": r" (string|regex|text_similarity|blob|bitstring) |^(split_part|md5|contains|uuid|\w+_sort_key)",
    "Dates and times": r"^(?!add |subtract |multiply |divide |isinf|isfinite).*(DATE|TIME|INTERVAL)|^(date|days)_",
    "Numbers": r"",
}
_FAMILIES = {
    r"\bU?(TINYINT|SMALLINT|INTEGER|BIGINT|HUGEINT)\b|BIGNUM": "integer",
    r" WITH TIME ZONE": "TZ",
    r"_(NS|MS|S)\b": "",
    r"VARCHAR": "text",
    r"(?<=STRUCT)\(.*\)": "",
    r"\b[TKV]\b": "any",
}


class _Overload(NamedTuple):
    """A macro has names for its parameters, and no types."""

    parameters: list[str]
    has_more: bool
    result: str
    categories: list[str]


def function_names(names: Iterable[str]) -> str:
    """Return a paragraph with the names."""
    return textwrap.fill(", ".join(f"`{name}`" for name in sorted(names)), 120)


def scalar_functions() -> str:
    """Return a section with a table for each subject. Functions with the same signature share a row."""
    subjects: dict[str, dict[tuple[str, str], list[str]]] = defaultdict(lambda: defaultdict(list))
    for name, overloads in sorted(_overloads().items()):
        categories = sorted({category for overload in overloads for category in overload.categories})
        types = [kind for overload in overloads for kind in (*overload.parameters, overload.result)]
        traits = " ".join([name, *categories, *types])
        subject = next(subject for subject, pattern in _SUBJECTS.items() if re.search(pattern, traits))
        results = _alternatives(overload.result for overload in overloads)
        subjects[subject][_arguments(overloads), results].append(f"`{name}`")
    sections = []
    for subject, functions in sorted(subjects.items()):
        rows = ((", ".join(names), *signature) for signature, names in functions.items())
        sections += [f"### {subject}", markdown_table(("Functions", "Arguments", "Result"), rows)]
    return "\n\n".join(sections)


def _overloads() -> dict[str, list[_Overload]]:
    query = """
        SELECT function_name, if(function_type = 'macro', parameters, parameter_types), varargs IS NOT NULL,
            coalesce(return_type, ''), coalesce(categories, [])
        FROM duckdb_functions()
        WHERE function_type IN ('scalar', 'macro') AND schema_name = 'main' AND function_name ~ '^[a-z]'
            AND NOT (function_name = 'age' AND len(parameters) = 1)
    """
    overloads = defaultdict[str, list[_Overload]](list)
    with catalog.connect() as connection:
        for name, *details in connection.execute(query).fetchall():
            is_scalar = not catalog.is_aggregate(name) and name not in catalog.ROW_GENERATORS
            if is_scalar and catalog.is_repeatable(name) and not _UNLISTED.fullmatch(name):
                overloads[name].append(_Overload(*details))
    return overloads


def _arguments(overloads: list[_Overload]) -> str:
    """Return the signatures. Overloads share one if they have the same length, or if one adds a last argument."""
    signatures: list[list[str]] = []
    previous = None
    for count in sorted({len(overload.parameters) for overload in overloads}):
        similar = [overload for overload in overloads if len(overload.parameters) == count]
        parameters = [_alternatives(overload.parameters[index] for overload in similar) for index in range(count)]
        more = ["..."] if any(overload.has_more for overload in similar) else []
        if parameters[:-1] == previous and not more:
            signatures[-1].append(f"optional {parameters[-1]}")
        else:
            signatures.append(parameters + more)
        previous = parameters + more
    return " or ".join(f"`({', '.join(signature)})`" for signature in signatures)


def _alternatives(types: Iterable[str]) -> str:
    return " / ".join(sorted(set(map(_family, types))))


def _family(kind: str) -> str:
    for pattern, replacement in _FAMILIES.items():
        kind = re.sub(pattern, replacement, kind)
    return kind.lower()
