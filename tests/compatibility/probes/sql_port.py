"""Observes the SQL port's results for `inputs/queries.sql`, in its default dialect and in PostgreSQL's."""

import re
from pathlib import Path

import psycopg
from confluent_kafka import Producer
from psycopg.pq import DiagnosticField

from tests.compatibility.inputs.shop import START_MS
from tests.compatibility.probes.harness import INPUTS, as_text, running_broker, running_up

ORDERS = {
    "1": '{"id": 1, "buyer": "ann", "price": 19.90, "tags": ["x"], "cart": {"id": 7}}',
    "2": '{"id": 2, "buyer": "Bob", "price": 5, "tags": [], "cart": {"note": "gift"}}',
    "3": '{"id": 3, "buyer": null, "price": 0.25}',
}


def produce_orders(broker):
    broker.create_topic("orders")
    producer = Producer({"bootstrap.servers": broker.bootstrap_servers})
    for key, value in ORDERS.items():
        producer.produce("orders", value, key, timestamp=START_MS)
    assert producer.flush(120) == 0


def result_of(connection, query):
    """Return a query's SQLSTATE if it fails. Otherwise, return its columns with their type OIDs, and its rows."""
    result = connection.pgconn.exec_(query.encode())
    if code := result.error_field(DiagnosticField.SQLSTATE):
        return {"error": code.decode()}
    columns = range(result.nfields)
    return {
        "columns": [f"{as_text(result.fname(column))} {result.ftype(column)}" for column in columns],
        "rows": [[as_text(result.get_value(row, column)) for column in columns] for row in range(result.ntuples)],
    }


def observe():
    queries = re.findall(r"^(?!--)(.+);$", (INPUTS / "queries.sql").read_text(), re.MULTILINE)
    results = {}
    with running_broker() as broker:
        produce_orders(broker)
        Path("platform.toml").write_text(f'bootstrap = "{broker.bootstrap_servers}"\n[sql]\nlistener = 0\n')
        with running_up() as addresses:
            host, port = addresses["sql"].rsplit("/", 1)[-1].split(":")
            with psycopg.connect(host=host, port=port, dbname="moldau", user="probe", autocommit=True) as connection:
                results["default"] = {query: result_of(connection, query) for query in queries}
                connection.execute("SET moldau.dialect = postgres")
                results["postgres"] = {query: result_of(connection, query) for query in queries}
    return results
