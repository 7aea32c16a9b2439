"""Random edits of a SQL script change which columns of its captured tables the views read.

After each edit, all views equal DuckDB's answers. An edit may fail only if its tables have lost records.
"""

from collections import defaultdict
from contextlib import ExitStack
from random import Random

import pytest

from moldau.streams import App, StateMismatch, TestDriver
from tests.streams.editing.interruptions import expired
from tests.support.captured_views import declared_by_capture, put_change
from tests.support.column_paths import column_paths
from tests.support.scale import seed_range
from tests.support.sql_generator import QueryGenerator
from tests.support.sql_views import COLUMNS, KEYS, assert_same_rows, changes, current_rows, database

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore:.*(grows without bound|cross product)")]

CAPTURED = {name: COLUMNS[name].replace(" PRIMARY KEY", "") for name in KEYS}
VERSIONS = 4
EVENTS_PER_VERSION = 25


class CapturedQueryGenerator(QueryGenerator):
    """Generates queries of the captured tables. Many read only one or two columns, so that edits change that set."""

    def view(self):
        if self._rng.random() < 0.4:
            return self.query(1)
        sql, columns = self._rows(0)
        shown, tested = self._rng.choices([name for names in columns.values() for name in names], k=2)
        condition = self._rng.choice(["", f"WHERE {tested} IS NOT NULL"])
        return f"SELECT {shown} AS shown, count(*) AS n FROM {sql} {condition} GROUP BY ALL"

    def _rows(self, depth):
        if depth <= 0:
            return self._table(self._rng.choice(list(CAPTURED)))
        forms = [self._projection, self._grouping, self._join, self._ranking, self._running, self._subquery]
        return self._rng.choice(forms)(depth - 1)


def program(views, *, is_declared):
    app = App("shop")
    tables = (f"TABLE {name} {f'({COLUMNS[name]})' * is_declared} WITH (changes = 'debezium')" for name in CAPTURED)
    queries = (f"MATERIALIZED VIEW {name} AS {query}" for name, query in views.items())
    with declared_by_capture(CAPTURED):
        app.sql(";".join(f"CREATE {statement}" for statement in (*tables, *queries)))
    return app


def edited(rng, generator, versions):
    """Return the last version with a view added, replaced or removed, or else an earlier version."""
    views = dict(versions[-1])
    name = rng.choice(list(views))
    match rng.choice(["add", "add", "replace", "replace", "remove", "go back"]):
        case "go back" if len(versions) > 1:
            return rng.choice(versions[:-1])
        case "remove" if len(views) > 1:
            del views[name]
        case "replace":
            views[name] = generator.view()
        case _:
            views[f"added{len(versions)}"] = generator.view()
    return views


def deploy(driver, app):
    """Start a program as a user does, who rebuilds only when asked to. Return whether it has started."""
    for rebuild in False, True:
        try:
            driver.restart(app, rebuild=rebuild)
        except StateMismatch:
            continue
        return True
    return False


@pytest.mark.parametrize("seed", seed_range("sql_column_edits", test=3, prove=1000))
def test_views_equal_duckdb_whichever_columns_earlier_versions_read(seed):
    rng = Random(seed)
    generator = CapturedQueryGenerator(rng)
    events = list(changes(seed, VERSIONS * EVENTS_PER_VERSION))
    expiring_version = rng.randrange(1, 3 * VERSIONS)  # most programs keep all their records
    versions = [{"first": generator.view()}]
    written = defaultdict(list)
    with column_paths(seed), ExitStack() as retention:
        driver = TestDriver(program(versions[0], is_declared=False), partitions=2)
        for number in range(VERSIONS):
            if number == expiring_version:
                retention.enter_context(expired(driver.now_ms, CAPTURED))
            if number:
                views = edited(rng, generator, versions)
                is_declared = rng.random() < 0.15
                print(f"declared: {is_declared}, expired: {number >= expiring_version}, {views}")
                if deploy(driver, program(views, is_declared=is_declared)):
                    versions.append(views)
                else:
                    assert number >= expiring_version, "the rebuild has failed although all records exist"
                    driver.restart()
            end = (number + 1) * EVENTS_PER_VERSION
            for table, key, row, _ in events[end - EVENTS_PER_VERSION : end]:
                if table in CAPTURED:
                    put_change(driver, table, {KEYS[table]: key}, row)
            driver.run()
            driver.now_ms += 1000
            for name, query in versions[-1].items():
                written[name] += driver.read(name)
                with database(events[:end], query) as db:
                    assert_same_rows(db, query, current_rows(written[name]))
