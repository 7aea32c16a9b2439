"""A masked part of a record is masked in every column of a view that is computed from it, and in no other."""

from dataclasses import dataclass

import pytest

from moldau.console.monitoring.program_tables import masked_row
from moldau.console.records.masking import FieldMask, TopicMask
from moldau.streams import App
from moldau.streams.runtime.status import described

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore:.*grows without bound")]

TABLES = """CREATE TABLE t (id TEXT PRIMARY KEY, Email TEXT, "e-mail" TEXT, doc JSON, n BIGINT);
    CREATE TABLE s (who TEXT, ms BIGINT) WITH (timestamp = 'ms');"""


def masked_columns(app, path):
    (table,) = (table for table in described(app.plan()).tables if table.name == "v")
    mask = TopicMask(value=[FieldMask(fields=(tuple(path.split(".")),))]) if path else TopicMask([FieldMask(True)])
    row = masked_row(dict.fromkeys([*table.columns, *table.keys]), table, [mask])
    return " ".join(column for column, value in row.items() if value)


@pytest.mark.parametrize(
    ("query", "masked"),
    [
        ("upper(max(email)) a, count(email) b FROM t", {"email": "a", "after.email": "a", "n": ""}),
        ("lag(email) OVER (ORDER BY n) a, n b, upper(id) c FROM t", {"email": "a", "": "c _key"}),
        ("unnest(string_split(email, '@')) a, n b FROM t", {"email": "a _key"}),
        ("""doc->>'iban' a, "e-mail" b, _key c FROM t""", {"**.iban": "a", "e-mail": "b", "id": "c _key"}),
        ("count(*) a FROM t GROUP BY email", {"email": "_key"}),
        ("who a, ms b FROM s UNION SELECT email, n FROM t", {"email": "a"}),
        ("who a, string_agg(email, '') b FROM s LEFT JOIN t ON who = id GROUP BY who", {"email": "b"}),
        ("who a, max(email) b FROM s ASOF JOIN t ON who = id AND ms >= n GROUP BY who", {"email": "b"}),
        ("who a, max(_headers['token']) b FROM s GROUP BY who", {"email": "b"}),
    ],
)
def test_masks_follow_the_steps_of_a_query(query, masked):
    app = App("shop")
    app.sql(f"{TABLES} CREATE MATERIALIZED VIEW v AS SELECT {query}")
    assert {path: masked_columns(app, path) for path in masked} == masked


@dataclass
class User:
    name: str
    email: str


def test_any_rule_masks_the_results_of_a_python_function():
    app = App("shop")
    swapped = app.stream("users", value=User).map(lambda user: User(user.email, user.name), value=User)
    app.sql("CREATE MATERIALIZED VIEW v AS SELECT name, count(*) n FROM t GROUP BY name", tables={"t": swapped})
    assert masked_columns(app, "email") == "name"
