"""Counts log lines in windows, and keeps a view of pgbench's three sums."""

from datetime import timedelta

import msgspec

from moldau.streams import App, count, tumbling


class Line(msgspec.Struct):
    visitor: str
    at_ms: int


app = App("bank")
lines = app.stream("lines", value=Line, timestamp="at_ms")
windows = lines.group_by("visitor").window(tumbling(timedelta(seconds=2)))
windows.aggregate("per-visitor", lines=count()).to("windows")

app.sql("""
CREATE TABLE accounts (aid INT PRIMARY KEY, abalance INT)
WITH (topic='db.public.pgbench_accounts', changes='debezium');
CREATE TABLE tellers (tid INT PRIMARY KEY, tbalance INT)
WITH (topic='db.public.pgbench_tellers', changes='debezium');
CREATE TABLE branches (bid INT PRIMARY KEY, bbalance INT, at_ms BIGINT)
WITH (topic='db.public.pgbench_branches', changes='debezium');

CREATE MATERIALIZED VIEW sums WITH (topic='sums') AS SELECT
    (SELECT sum(abalance)::BIGINT FROM accounts) AS of_accounts,
    (SELECT sum(tbalance)::BIGINT FROM tellers) AS of_tellers,
    (SELECT sum(bbalance)::BIGINT FROM branches) AS of_branches,
    (SELECT max(at_ms) FROM branches) AS at_ms;
""")
