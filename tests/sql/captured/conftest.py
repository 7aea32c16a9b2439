"""Real databases, their capture connectors, and a broker."""

from __future__ import annotations

import uuid
from collections.abc import Iterator

import pytest

from moldau import sql
from moldau.client.config import Connection
from moldau.testing import ThreadedBroker
from tests.connect.cdc.mysql.conftest import binlog_mysql  # noqa: F401
from tests.connect.cdc.postgresql.conftest import database, logical_server  # noqa: F401
from tests.sql.captured.shop import LIMITS, Shop
from tests.support.apps.connect_rig import ConnectRig


@pytest.fixture(scope="session")
def cluster() -> Iterator[Connection]:
    with ThreadedBroker(config={"num.partitions": 2}) as broker:
        yield Connection.build(broker.bootstrap_servers, "")


@pytest.fixture
def shop(database, cluster, tmp_path) -> Iterator[Shop]:  # noqa: F811
    database.run("CREATE TABLE signals (id serial PRIMARY KEY, type text, data text)")
    prefix = f"shop{uuid.uuid4().hex[:8]}"
    config = {
        **database.settings,
        "name": prefix,
        "connector.class": "PostgresConnector",
        "topic.prefix": prefix,
        "signal.data.collection": "public.signals",
        "table.poll.interval.ms": "50",
    }
    with sql.Database(cluster, limits=LIMITS, views_as_tables=True) as reader:
        yield Shop(ConnectRig(tmp_path, cluster), config, database.run, reader)
