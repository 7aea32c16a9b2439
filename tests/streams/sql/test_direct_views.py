"""A view that uses its aggregation's rows behaves like one that stores them again."""

import random

import msgspec
import pytest

from moldau.streams import App, TestDriver
from moldau.streams.editing.manifest import decode_manifest
from moldau.streams.runtime.status import described
from tests.support.scale import only_in_prove

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore:.*grows without bound")]

VALUES = {
    "k INT": [1, 2, None],
    "s TEXT": ["a", "\\N", 'é"', None],
    "d DECIMAL(6, 2)": ["1.50", "20", None],
    "day DATE": ["2024-02-29", None],
    "ts TIMESTAMPTZ": ["2024-01-01T10:00:00.000123Z", "2024-01-01T11:00:00Z", None],
    "wall TIMESTAMP": ["2024-01-01T10:00:00", None],
    "clock TIME": ["10:00:00", None],
    "u UUID": ["6f9619ff-8b86-d011-b42d-00c04fc964ff", None],
    "raw BLOB": ["YQ==", None],
    "b BOOLEAN": [True, False, None],
    "f DOUBLE": [0.5, 0.0, "NaN", None],
    "v INT": [-1, 0, 1, 2, None],
}
COLUMNS = [column.split()[0] for column in VALUES]


def unchanged(value: int) -> int:
    return value


def app_of(query, *, is_direct=True, key=""):
    app = App("shop")
    app.sql(
        f"""CREATE TABLE t (id INT {key}, {", ".join(VALUES)}) WITH (errors = 'skip');
        CREATE MATERIALIZED VIEW result AS {query}""",
        functions=[unchanged] if "unchanged" in query else [],
    )
    app.plan().use_view_form(is_direct=is_direct)
    return app


def observed(app):
    """Return the records and the responses to queries after each of some random commits."""
    driver = TestDriver(app, partitions=2)
    view = app.view("result")
    chance = random.Random(1)
    seen = []
    table = next(table for table in described(app.plan()).tables if table.name == "result")
    for _ in range(10):
        for number in chance.sample(range(5), 2):
            row = dict(zip(COLUMNS, map(chance.choice, VALUES.values()), strict=True))
            driver.put("t", {"id": number, **row}, key=str(number))
        driver.run()
        seen.append(sorted((record.key, record.value, record.headers) for record in driver.read("result")))
        seen.append(view.rows())
    assert view.rows()
    for row in view.rows():
        key = tuple(row.get(column, "all") for column in table.keys)
        seen += [view.get(*key), view.get(*map(str, key)), view.rows(start=key, first=2)]
    seen += [view.get(*["missing"] * len(table.keys)), msgspec.structs.replace(table, changelog="")]
    return [repr(msgspec.to_builtins(entry, builtin_types=[bytes])) for entry in seen]


@pytest.mark.parametrize("key", ["", "PRIMARY KEY"])
@pytest.mark.parametrize(
    "query",
    [
        'SELECT max(v) AS "the most", k, max(f) AS f FROM t GROUP BY k',
        "SELECT s, b, min(d) AS d FROM t GROUP BY s, b HAVING count(*) % 2 = 1",
        "SELECT count(*) // 7 AS n FROM t",
        *only_in_prove("SELECT k, (sum(v) * 100)::TINYINT AS fails, count(DISTINCT s) AS n FROM t GROUP BY k"),
        *only_in_prove("SELECT k, (sum(v) * 100)::TINYINT AS fails, avg(d) AS mean, max(ts) AS ts FROM t GROUP BY k"),
        *only_in_prove(f"SELECT {', '.join(COLUMNS[:-2])}, sum(v) AS v FROM t GROUP BY ALL"),
        *only_in_prove(*(f"SELECT DISTINCT {column} FROM t" for column in COLUMNS[1:-2])),
    ],
)
def test_both_forms_give_the_same_records_responses_and_origins(query, key):
    direct = app_of(query, key=key)
    stored = app_of(query, key=key, is_direct=False)
    saved = set(stored.plan().internal_topics) - set(direct.plan().internal_topics)
    assert saved == {"shop-result-repartition", "shop-result-changelog"}
    assert observed(direct) == observed(stored)


@pytest.mark.parametrize(
    "query",
    [
        "SELECT count(*) AS n FROM t GROUP BY k",
        "SELECT f, count(*) AS n FROM t GROUP BY f",
        "SELECT k, unchanged(max(v)) AS v FROM t GROUP BY k",
        "SELECT k, list(v) AS v FROM t GROUP BY k",
    ],
)
@pytest.mark.usefixtures("own_databases")
def test_a_view_stores_its_rows_if_the_forms_might_differ(query):
    assert "result" in app_of(query).plan().operators


@pytest.mark.parametrize("is_direct", [True, False])
def test_a_program_keeps_the_form_of_its_stored_state(is_direct):
    query = "SELECT k, count(*) AS n FROM t GROUP BY k"
    driver = TestDriver(app_of(query, is_direct=is_direct))
    driver.send("t", {"k": 1})
    for _ in range(2):
        driver.restart(app := app_of(query, is_direct=not is_direct))
        driver.send("t", {"k": 1})
    assert bool(app.plan().direct_views) == is_direct
    assert app.view("result").rows() == [{"k": 1, "n": 3}]


def test_a_manifest_of_version_0_5_has_stored_views():
    samples = [b'{"sent":[],"version":1}', b'{"sent":[],"version":1,"direct_views":true}']
    assert [decode_manifest(sample).direct_views for sample in samples] == [False, True]


@pytest.mark.usefixtures("own_databases")
def test_an_edit_changes_a_views_form_without_reading_the_input_again():
    query = "SELECT k, {} AS v FROM t GROUP BY k"
    driver = TestDriver(app_of(query.format("max(v)")))
    driver.send("t", {"k": 1, "v": 1})
    for column in "unchanged(max(v)) + 1", "max(v) + 2", "max(v) + 3", "unchanged(max(v)) + 4":
        driver.restart(app_of(query.format(column)), keep_state=True)
    assert [record.json()["v"] for record in driver.read("result")] == [1, 2, 3, 4, 5]


def test_a_step_of_several_commits_writes_only_net_changes():
    driver = TestDriver(app_of("SELECT k, sum(v) AS v FROM t GROUP BY k HAVING sum(v) > 0"))
    driver.send("t", {"k": 1, "v": 1})
    driver._engine.incomplete_topics = {"t"}
    for key, value in (1, 5), (2, 5), (3, 5), (1, -5), (2, -5):
        driver.send("t", {"k": key, "v": value})
    driver._engine.incomplete_topics = set()
    driver.run()
    assert [record.key for record in driver.read("result")] == [b"1", b"3"]


def test_a_later_script_can_read_a_view_after_the_plan_was_made():
    app = app_of("SELECT k, count(*) AS n FROM t GROUP BY k")
    app.sql("CREATE MATERIALIZED VIEW total AS SELECT sum(n) AS n FROM result")
    driver = TestDriver(app)
    driver.send("t", {"k": 1})
    assert app.view("total").rows() == [{"n": 1}]
