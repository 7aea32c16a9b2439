"""The source reads each row of a partitioned table once."""

from __future__ import annotations

import json

import pytest

from moldau.connect.sql.address import parse_address
from moldau.connect.sql.drivers import connect
from moldau.connect.sql.source.connector import SqlSource
from moldau.connect.sql.source.selection import TableSelection, patterns
from tests.connect.sql.conftest import Target


@pytest.mark.parametrize(
    ("whitelist", "exclude", "tables"),
    [([], [], ["plain", "t"]), ([], ["t"], ["plain", "t_low"]), (["t", "t_1"], [], ["t", "t_1"])],
)
def test_a_partition_is_read_only_without_its_parent_or_by_name(
    postgresql: Target, whitelist: list[str], exclude: list[str], tables: list[str]
) -> None:
    postgresql.sql(
        "CREATE TABLE plain (id int); CREATE TABLE t (id int) PARTITION BY RANGE (id);"
        "CREATE TABLE t_low PARTITION OF t FOR VALUES FROM (0) TO (9) PARTITION BY LIST (id);"
        "CREATE TABLE t_1 PARTITION OF t_low FOR VALUES IN (1)"
    )
    selection = TableSelection(
        whitelist,
        blacklist=[],
        include=[],
        exclude=patterns(exclude),
        schema_pattern=None,
        catalog_pattern=None,
        types=["TABLE"],
        ignores_case=False,
    )
    database = connect(parse_address(postgresql.url, None, None), writes=False)
    try:
        with database.transaction():
            assert [name.table for name in selection.tables(database)] == tables
    finally:
        database.close()


def test_partitions_are_read_if_only_they_have_a_key(postgresql: Target) -> None:
    postgresql.sql(
        "CREATE TABLE t (id int) PARTITION BY RANGE (id); CREATE TABLE t_1 PARTITION OF t (PRIMARY KEY (id)) DEFAULT;"
        "CREATE TABLE u (id int PRIMARY KEY) PARTITION BY RANGE (id); CREATE TABLE u_1 PARTITION OF u DEFAULT"
    )
    source = SqlSource("s", {"connection.url": postgresql.url, "topic.prefix": "", "mode": "incrementing"})
    try:
        shares = source.divide(9)
    finally:
        source.stop()
    assert [json.loads(share["tables"])[0][1] for share in shares] == ["t", "t_1", "u"]
