"""A program's SQL calls a function that `CREATE FUNCTION` imports."""

from moldau.streams import App, TestDriver


def doubled(n: int) -> int:
    return 2 * n


def test_a_view_calls_an_imported_function() -> None:
    app = App("test")
    app.sql(f"""CREATE FUNCTION doubled AS '{__name__}:doubled';
        CREATE TABLE t (n BIGINT) WITH (topic = 'in');
        CREATE MATERIALIZED VIEW v AS SELECT doubled(n) AS n FROM t""")
    driver = TestDriver(app)
    driver.send("in", {"n": 21})
    assert [record.json() for record in driver.read("v")] == [{"n": 42}]
