"""Gives a program in a test driver captured tables, without a connector and a cluster."""

import json
from contextlib import contextmanager
from unittest.mock import patch

from moldau.client.views.captured_tables import TableDeclaration
from moldau.streams.sql.topics.captured_columns import CapturedColumns, PinnedColumns


@contextmanager
def declared_by_capture(tables, added=None):
    """Act as if a connector had declared these topics' columns, as in `{"t": "id INT, note TEXT"}`.

    The first column is the key. `added` has the types of the columns that a later migration has added, by name.
    """

    def find(_pinned, topic, _version):
        columns = dict(column.split(maxsplit=1) for column in tables[topic].replace(", 2)", ",2)").split(", "))
        table = TableDeclaration("shop", "public", topic, columns, key=(next(iter(columns)),))
        return CapturedColumns(table, added or {})

    with patch.object(PinnedColumns, "find", find):
        yield


def put_change(driver, topic, key, row, **options):
    """Add a change event that writes `row`, or deletes its key if `row` is None. `key` is a dict."""
    event = {"op": "d" if row is None else "u", "source": {}, "before": key if row is None else None, "after": row}
    driver.put(topic, json.dumps(event).encode(), key=json.dumps(key).encode(), **options)
