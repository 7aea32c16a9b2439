"""The SQL source continues from an offset that an earlier release stored."""

import sqlite3
from contextlib import closing

from moldau.connect.sql.address import parse_address
from moldau.connect.sql.database import TableName
from moldau.connect.sql.drivers import connect
from moldau.connect.sql.source.pollers import PollerSettings, poller

FIRST, SECOND, LAST = (f"2026-12-31T00:10:53.{micros}" for micros in (786978, 787417, 787638))
OFFSET = {
    "incrementing": 100,
    "timestamp": "2026-12-31T00:10:53.787638",
    "skipped": "2026-12-31T00:10:53.787417,2026-12-31T00:10:53.786978/2",
}
ROWS = {1: FIRST, 2: FIRST, 3: FIRST, 4: SECOND, 100: LAST}
SETTINGS = PollerSettings("timestamp+incrementing", None, ["at"], (), rows=2, delay_ms=0, gap_ms=0, gaps=3)


def test_the_skipped_times_of_0_3_are_read(tmp_path):
    """Release 0.3 (bfc23334) wrote `OFFSET` for a PostgreSQL table with `ROWS`.

    It had read row 100 while two earlier transactions were open, and then the rows 1 and 2 of the first one.
    """
    with closing(sqlite3.connect(tmp_path / "source.db")) as connection, connection:
        connection.execute("CREATE TABLE t (id integer PRIMARY KEY, at timestamp NOT NULL)")
        connection.executemany("INSERT INTO t VALUES (?, replace(?, 'T', ' '))", ROWS.items())
    with closing(connect(parse_address(f"jdbc:sqlite:{tmp_path}/source.db"), writes=False)) as database:
        with database.transaction():
            table = poller(database, database.find(TableName(None, "t")), "t", SETTINGS, OFFSET)
        batches = [table.read(), table.read()]
    assert [([record.value["id"] for record in batch.records], batch.position) for batch in batches] == [
        ([3], {"incrementing": 100, "timestamp": LAST, "skipped": SECOND}),
        ([4], {"incrementing": 100, "timestamp": LAST}),
    ]
