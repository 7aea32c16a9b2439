"""The postgres dialect gives the result of a live PostgreSQL or an error, and errors are rare."""

import warnings
from collections import Counter
from functools import partial

import psycopg
import pytest

from moldau.client.config import Connection
from moldau.streams import App
from moldau.streams.runtime.worker import StreamWorker
from moldau.testing import ThreadedBroker
from moldau.worker.shutdown import ShutdownFlag
from tests.sql.postgres.comparison import tables
from tests.sql.postgres.comparison.corpus import queries_of
from tests.sql.postgres.comparison.engines import Outcome, moldau_in_process, run_on_server
from tests.sql.postgres.comparison.generator import generate
from tests.sql.postgres.comparison.verdicts import SILENT, Comparison, Verdict, judge
from tests.support.postgres_port import postgres_port
from tests.support.scale import first_seed, seed_range
from tests.support.stored_topics import Topics

pytestmark = pytest.mark.external

ZONE = "Europe/Prague"
LONG_RUN = [pytest.param(start, 500, marks=pytest.mark.prove) for start in range(300, 20_300, 500)]


@pytest.fixture(scope="module")
def comparison(postgresql):
    with moldau_in_process("postgres") as moldau:
        yield Comparison(postgresql, moldau)


@pytest.fixture(scope="module")
def real_port(postgresql, tmp_path_factory):
    """A comparison with the real port, on which each table is a materialized view."""
    with ThreadedBroker() as broker, warnings.catch_warnings(action="ignore"):
        topics = Topics(broker.bootstrap_servers)
        app = App("shop")
        for table in tables.ROW_COUNTS:
            topics.new(tables.rows(table), name=f"raw_{table}")
            app.sql(tables.definition(table).replace(table, f"raw_{table}", 1))
            app.sql(f"CREATE MATERIALIZED VIEW {table} AS SELECT * FROM raw_{table}")
        connection = Connection.build(topics.bootstrap, "", "", {"state.dir": str(tmp_path_factory.mktemp("state"))})
        StreamWorker(app.plan(), connection, ShutdownFlag(), once=True).run()
        with postgres_port(topics.bootstrap, dialect="postgres") as url, psycopg.connect(url) as client:
            client.autocommit = True
            yield Comparison(postgresql, partial(run_on_server, client))


def with_verdict(findings, *verdicts):
    return {case: finding for case, finding in findings.items() if finding.verdict in verdicts}


@pytest.mark.parametrize(("start", "count"), [(0, 300), *LONG_RUN])
def test_generated_queries_have_no_silent_difference(comparison, start, count):
    """Repeat a failure with `python -m tests.sql.postgres.comparison --seed SEED --count 1`, which also reduces it."""
    seeds = range(first_seed() + start, first_seed() + start + count)
    findings = {seed: comparison.check_generated(*generate(seed)) for seed in seeds}
    assert not with_verdict(findings, *SILENT)
    counts = Counter(finding.verdict for finding in findings.values())
    assert counts[Verdict.SAME] >= 0.85 * count, counts
    assert counts[Verdict.UNEVALUATED] <= 0.02 * count, counts


def test_generated_queries_have_no_silent_difference_on_the_real_port(real_port):
    seeds = seed_range("port_queries", test=40, prove=500)
    findings = {seed: real_port.check_generated(*generate(seed)) for seed in seeds}
    assert not with_verdict(findings, *SILENT)
    assert len(with_verdict(findings, Verdict.SAME)) >= 0.7 * len(seeds)


def test_95_percent_of_reporting_queries_succeed_on_the_real_port(real_port):
    findings = {query: real_port.check(query, ZONE) for query in queries_of("reporting")}
    assert len(findings) >= 125
    assert not with_verdict(findings, *SILENT, Verdict.INVALID, Verdict.BOTH_FAIL)
    rejected = with_verdict(findings, Verdict.REJECTED)
    assert len(rejected) <= 0.05 * len(findings), rejected


def test_edge_cases_give_the_same_result_or_fail_in_both(comparison):
    findings = {query: comparison.check(query, ZONE) for query in queries_of("edge_cases")}
    assert not with_verdict(findings, *SILENT, Verdict.INVALID, Verdict.REJECTED)


@pytest.mark.parametrize(
    ("expression", "message"),
    [
        ("to_char(12, 'RN')", "'RN' is not supported for numbers"),
        ("to_char(1e15::float8, '9.99')", "cast it to numeric"),
        ("to_char(due, status)", "write a constant"),
        ("to_char(due - 800000, 'YYYY')", "years before 1"),
        ("to_char(shipped - due, 'WW')", "with the field WW"),
        ("to_date('2460000', 'J')", "the field J is not supported"),
        ("to_timestamp('10:30', 'HH24:MI')", "needs either a year"),
        ("'1e2000'::jsonb", "exponent beyond 1000"),
        ("'{{1},{2}}'::int[]", "one dimension"),
        ("array_agg(ARRAY[id])", "an array of arrays"),
    ],
)
def test_an_unsupported_format_is_rejected_with_its_cause(comparison, expression, message):
    finding = comparison.check(f"SELECT {expression} FROM orders")
    assert finding.verdict is Verdict.REJECTED
    assert message in finding.detail


def test_every_kind_of_difference_is_found_without_the_dialect(postgresql):
    with moldau_in_process("duckdb") as moldau:
        comparison = Comparison(postgresql, moldau)
        missing = set(SILENT)
        for query, zone in map(generate, range(1000)):
            missing.discard(comparison.check_generated(query, zone).verdict)
            if not missing:
                break
        assert not missing
        reduced = comparison.reduce(query, zone)
        assert reduced.size < query.size
        assert comparison.check(reduced.sql, zone).verdict in SILENT


@pytest.mark.parametrize(
    ("query", "expected", "actual", "verdict"),
    [
        ("SELECT a", [1, None], [None, 1], Verdict.SAME),
        ("SELECT a ORDER BY abs(a)", [1, None], [None, 1], Verdict.VALUES),
        ("SELECT a", [1, 1, 2], [1, 2, 2], Verdict.VALUES),
        ("SELECT a", [{"a": True}], [{"a": 1}], Verdict.VALUES),
        ("SELECT a + b", [0.3], [0.1 + 0.2], Verdict.VALUES),
        ("SELECT sum(a)", [0.3], [0.1 + 0.2], Verdict.LAST_DIGITS),
        ("SELECT sum(a)", [0.3], [0.3000000000001], Verdict.VALUES),
    ],
)
def test_tolerances_are_narrow(query, expected, actual, verdict):
    outcomes = [Outcome(rows=[[value] for value in column]) for column in (expected, actual)]
    assert judge(query, *outcomes).verdict is verdict
