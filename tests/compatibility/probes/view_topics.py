"""Observes what a SQL program declares about each view, and the settings of the view's topic."""

from pathlib import Path

from moldau import sql
from tests.compatibility.exact_json import decode
from tests.compatibility.inputs import shop
from tests.compatibility.probes.harness import moldau, running_broker


def described(view, topic):
    return {
        "kind": view.kind,
        "key": ", ".join(view.key),
        "has_row_keys": view.has_row_keys,
        "columns": [f"{column} {sql_type}" for column, sql_type in view.columns.items()],
        "format": view.format,
        "key_format": view.key_format,
        "partitions": len(topic["partitions"]),
        "configs": topic["configs"],
    }


def observe():
    views = shop.UPDATING_VIEWS | shop.APPENDING_VIEWS
    Path("shop.sql").write_text(shop.script(views))
    with running_broker() as broker:
        for topic in shop.TOPICS:
            broker.create_topic(topic)
        moldau("streams", "run", "shop.sql", "--once", "--http", "127.0.0.1:0")
        with sql.connect(broker.bootstrap_servers) as database:
            declarations = database.views()
        topics = decode(moldau("topic", "describe", *views, "--output", "json"))
    return {topic["name"]: described(declarations[topic["name"]], topic) for topic in topics}
