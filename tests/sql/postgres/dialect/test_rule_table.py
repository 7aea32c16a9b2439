"""Checks the dialect's table of functions and operators against a live PostgreSQL."""

import random
import re
from pathlib import Path

import pytest

from moldau.sql.postgres.catalog.contents import FUNCTIONS
from moldau.sql.postgres.dialect import translator  # noqa: F401 - fills the table
from moldau.sql.postgres.dialect.model import TYPES
from moldau.sql.postgres.dialect.rules.rejected import JSON_SYNTAX, REJECTED
from moldau.sql.postgres.dialect.table import RULES
from tests.sql.postgres.comparison.engines import live_postgresql, moldau_in_process
from tests.sql.postgres.comparison.verdicts import SILENT, Comparison, Verdict

pytestmark = pytest.mark.external

SIGNATURES = """
SELECT proname, proargtypes::oid[], prorettype, proretset, prokind FROM pg_proc
UNION ALL SELECT oprname, array_remove(ARRAY[oprleft, oprright], 0), oprresult, false, 'o' FROM pg_operator
"""
PUBLIC_FUNCTIONS = r"""
SELECT proname FROM pg_proc p WHERE pronamespace = 'pg_catalog'::regnamespace
AND proname !~ '^(_|RI_|pg_stat_get|binary_upgrade)'
AND NOT (proargtypes::oid[] || prorettype) && ARRAY['internal', 'cstring', 'trigger']::regtype[]::oid[]
AND obj_description(oid, 'pg_proc')
    !~ '^(implementation of|I/O|aggregate \w+ function|hash|less-equal-greater|window RANGE)'
"""
ABOUT_THE_SERVER = re.compile(r"pg_|has_|inet_|current_|session_|version|set_config|\w+_description")
UNREPEATABLE = {"random", "gen_random_uuid", "now", "statement_timestamp", "transaction_timestamp"}
SAMPLES = {
    "bool": ["true", "false"],
    "int2": ["2", "-7", "0", "32767"],
    "int4": ["2", "1", "-7", "0", "33"],
    "int8": ["2", "-7", "0", "65"],
    "float4": ["0.5", "-2.5", "0"],
    "float8": ["0.5", "-2.5", "0", "3", "NaN", "Infinity"],
    "numeric": ["0.5", "-2.50", "0", "3", "7.125"],
    "text": ["day", "", "a", "a ž,B", "UTC", "hour"],
    "bytea": ["ab", ""],
    "date": ["2024-03-31", "1969-12-31", "infinity"],
    "time": ["02:30:01.5", "23:59:59"],
    "timestamp": ["2024-03-31 02:30", "1969-12-31 23:59:59.5", "infinity"],
    "timestamptz": ["2024-10-27 00:30Z", "1999-12-31 23:59:59.5Z", "infinity"],
    "interval": ["400 days", "1 mon -2 days 03:04:05.5", "0"],
    "uuid": ["00000000-0000-0000-0000-000000000001", "f0000000-0000-0000-0000-000000000000"],
}


@pytest.fixture(scope="module")
def comparison():
    with live_postgresql() as postgresql, moldau_in_process("postgres") as moldau:
        yield Comparison(postgresql, moldau)


@pytest.fixture(scope="module")
def catalog(comparison):
    """The result type and the kind of each function and operator, by its name and parameter types."""
    types = dict(
        comparison.postgresql(r"SELECT oid, regexp_replace(typname, '^_(.*)', '\1[]') FROM pg_type", "UTC").rows
    )
    return {
        (name, tuple(map(types.get, parameters))): ("setof " * is_set + types[result], kind)
        for name, parameters, result, is_set, kind in comparison.postgresql(SIGNATURES, "UTC").rows
    }


def scalar_rules():
    """Return the rules whose parameters all have sample values."""
    rules = [rule for name in RULES for rule in RULES[name] if not ABOUT_THE_SERVER.match(name)]
    return [rule for rule in rules if set(rule.parameters) <= SAMPLES.keys()]


def sample_query(rule, kind, chance):
    arguments = []
    for name in rule.parameters:
        texts = [text for text in SAMPLES[name] if text != "infinity" or "setof" not in rule.result]
        arguments.append(chance.choice([f"NULL::{name}", *(f"'{text}'::{name}" for text in texts)]))
    if kind == "o":
        return f"SELECT {''.join(arguments[:-1])} {rule.name} {arguments[-1]}"
    return f'SELECT "{rule.name}"({", ".join(arguments)}){" OVER ()" * (kind == "w")}'


def test_the_rules_have_the_signatures_of_postgresql(catalog):
    assert RULES.keys() - {name for name, _ in catalog} == {"[]", "[:]"}
    wrong = [rule[:3] for rule in scalar_rules() if catalog.get(rule[:2], [None])[0] != rule.result]
    assert not wrong


def test_no_function_of_postgresql_reaches_duckdb_without_a_rule(comparison, catalog):
    in_duckdb = {name for [name] in comparison.moldau("SELECT function_name FROM duckdb_functions()", "UTC").rows}
    shared = in_duckdb & {name for name, _ in catalog}
    assert "round" in shared
    unverified = shared - RULES.keys() - REJECTED - FUNCTIONS - TYPES.keys()
    assert not [name for name in unverified if name.isidentifier() and not ABOUT_THE_SERVER.match(name)]
    assert not REJECTED & RULES.keys()
    public = {name for [name] in comparison.postgresql(PUBLIC_FUNCTIONS, "UTC").rows}
    assert not public - in_duckdb - RULES.keys() - REJECTED - FUNCTIONS - TYPES.keys()
    keywords = {word for [word] in comparison.postgresql("SELECT upper(word) FROM pg_get_keywords()", "UTC").rows}
    assert {word for word in keywords if word.startswith("JSON_")} == {"JSON_OBJECT", *JSON_SYNTAX}


def test_an_operator_without_a_rule_is_rejected(comparison, catalog):
    for symbol in {name for (name, _), (_, kind) in catalog.items() if kind == "o"} - RULES.keys():
        assert comparison.moldau(f"SELECT ARRAY[1.0] {symbol} ARRAY[2.0]", "UTC").error, symbol


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.prove) for seed in range(1, 20))])
def test_each_rule_gives_the_value_of_postgresql_or_fails(comparison, catalog, seed):
    queries = {
        sample_query(rule, catalog[rule[:2]][1], random.Random(f"{rule[:2]} {seed}"))
        for rule in scalar_rules()
        if rule.name not in UNREPEATABLE and rule[:2] in catalog
    }
    findings = {query: comparison.check(query, "Europe/Prague") for query in sorted(queries)}
    silent = [f"{query}: {finding.detail}" for query, finding in findings.items() if finding.verdict in SILENT]
    assert not silent, "\n".join(silent)
    assert sum(finding.verdict is Verdict.SAME for finding in findings.values()) > 0.8 * len(queries)


@pytest.mark.parametrize("query", Path(__file__).with_name("same_results.sql").read_text().splitlines())
def test_a_query_has_the_same_result_or_fails_in_both(comparison, query):
    finding = comparison.check(query, "Europe/Prague")
    assert finding.verdict in (Verdict.SAME, Verdict.BOTH_FAIL), finding
