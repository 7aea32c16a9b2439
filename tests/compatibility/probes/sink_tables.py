"""Observes the tables that sinks create in SQLite, PostgreSQL, MariaDB and Iceberg, and the rows that they store.

MariaDB stands for the sink's MySQL dialect. The sinks are in `inputs/sinks.toml`.
"""

import json
import sqlite3
import tomllib
from contextlib import closing
from pathlib import Path
from urllib.parse import urlsplit

import psycopg
import pymysql
from confluent_kafka import Producer
from pyiceberg.catalog import load_catalog

from tests.compatibility.exact_json import encode
from tests.compatibility.inputs import shop
from tests.compatibility.probes.harness import INPUTS, moldau, run_connectors, running_broker

SCENARIO = tomllib.loads((INPUTS / "sinks.toml").read_text())
CATALOG = "sqlite:///catalog.db"

# Each query returns the table, name, type, NOT NULL, default and place in the primary key of every column.
COLUMN_QUERIES = {
    "sqlite": """
        SELECT t.name, c.name, c.type, c."notnull", c.dflt_value, c.pk
        FROM sqlite_master t, pragma_table_info(t.name) c WHERE t.type = 'table' ORDER BY c.cid""",
    "postgresql": """
        SELECT relname, attname, format_type(atttypid, atttypmod), attnotnull, pg_get_expr(adbin, adrelid),
            array_position(conkey, attnum)
        FROM pg_class t JOIN pg_attribute ON attrelid = t.oid AND attnum > 0
        LEFT JOIN pg_attrdef ON adrelid = t.oid AND adnum = attnum
        LEFT JOIN pg_constraint ON conrelid = t.oid AND contype = 'p'
        WHERE relkind = 'r' AND relnamespace = 'public'::regnamespace ORDER BY attnum""",
    "mysql": """
        SELECT table_name, column_name, column_type, is_nullable = 'NO', nullif(column_default, 'NULL'), seq_in_index
        FROM information_schema.columns LEFT JOIN (
            SELECT * FROM information_schema.statistics WHERE table_schema = database() AND index_name = 'PRIMARY'
        ) k USING (table_schema, table_name, column_name)
        WHERE table_schema = database() ORDER BY ordinal_position""",
}


def produce_records(broker):
    producer = Producer({"bootstrap.servers": broker.bootstrap_servers})
    for topic in (*shop.TOPICS, *SCENARIO["records"]):
        broker.create_topic(topic)
    for batch in shop.BATCHES:
        for topic, key, second, value in batch:
            text = None if value is None else json.dumps(value)
            producer.produce(topic, text, key, timestamp=shop.START_MS + second * 1000)
    for topic, value in SCENARIO["records"].items():
        producer.produce(topic, value, "first", timestamp=shop.START_MS)
    assert producer.flush(120) == 0


def run_views():
    views = shop.UPDATING_VIEWS | shop.APPENDING_VIEWS
    topics = [topic for sink in SCENARIO["sinks"].values() for topic in sink["topics"].split(",")]
    Path("shop.sql").write_text(shop.script({name: views[name] for name in views if name in topics}))
    moldau("streams", "run", "shop.sql", "--once", "--http", "127.0.0.1:0")


def run_sources(postgresql_url):
    Path("app.log").write_text(SCENARIO["log"])
    with psycopg.connect(postgresql_url) as connection:
        connection.execute(SCENARIO["captured_tables"])
    sources = SCENARIO["sources"]
    run_connectors(sources | {"capture": sources["capture"] | {"database.port": str(urlsplit(postgresql_url).port)}})


def read_tables(dialect, connection):
    """Return the columns and rows of each table. The rows of the sink's own tables are private."""
    tables = {}
    with closing(connection):
        cursor = connection.cursor()
        cursor.execute(COLUMN_QUERIES[dialect])
        for table, column, sql_type, is_required, default, key_position in cursor.fetchall():
            definition = f"{column} {sql_type}"
            definition += " NOT NULL" if is_required else ""
            definition += "" if default is None else f" DEFAULT {default}"
            definition += f" KEY {key_position}" if key_position else ""
            tables.setdefault(table, {"columns": []})["columns"].append(definition)
        for table, content in tables.items():
            if not table.startswith("moldau_"):
                cursor.execute(f'SELECT * FROM "{table}"')
                content["rows"] = sorted(cursor.fetchall(), key=encode)
    return dict(sorted(tables.items()))


def iceberg_table(topic):
    return f"lake.{topic.replace('.', '_')}"


def iceberg_sinks():
    common = {
        "connector.class": "IcebergSink",
        "iceberg.catalog.uri": CATALOG,
        "iceberg.catalog.warehouse": "warehouse",
        "iceberg.tables.auto-create-enabled": "true",
    }
    return {
        f"iceberg-{topic}": {**common, "topics": topic, "iceberg.tables": iceberg_table(topic), **settings}
        for topic, settings in SCENARIO["iceberg"].items()
    }


def described_iceberg_table(table):
    """Return the columns, partitions and rows of an Iceberg table. Its properties are private."""
    rows = table.scan().to_arrow().to_pylist()
    return {
        "format": table.format_version,
        "columns": [str(field) for field in table.schema().fields],
        "partitions": [str(field) for field in table.spec().fields],
        "rows": sorted((list(row.values()) for row in rows), key=encode),
    }


def read_iceberg_tables():
    with load_catalog("iceberg", uri=CATALOG) as catalog:
        tables = {topic: catalog.load_table(iceberg_table(topic)) for topic in SCENARIO["iceberg"]}
        return {topic: described_iceberg_table(table) for topic, table in tables.items()}


def observe(postgresql_url, mysql_url):
    urls = {"sqlite": "sqlite:copy.db", "postgresql": postgresql_url, "mysql": f"{mysql_url}?useSSL=false"}
    sql_sinks = {
        f"{dialect}-{name}": {"connector.class": "JdbcSink", "connection.url": f"jdbc:{url}", **settings}
        for dialect, url in urls.items()
        for name, settings in SCENARIO["sinks"].items()
    }
    with running_broker() as broker:
        produce_records(broker)
        run_views()
        run_sources(postgresql_url)
        run_connectors(sql_sinks | iceberg_sinks())
    mysql = urlsplit(mysql_url)
    connections = {
        "sqlite": sqlite3.connect("copy.db"),
        "postgresql": psycopg.connect(postgresql_url),
        "mysql": pymysql.connect(
            host=mysql.hostname, port=mysql.port, user=mysql.username, database=mysql.path[1:], sql_mode="ANSI_QUOTES"
        ),
    }
    tables = {dialect: read_tables(dialect, connection) for dialect, connection in connections.items()}
    return tables | {"iceberg": read_iceberg_tables()}
