"""A query process does not grow with each scan of a view that is too large for its cache."""

from __future__ import annotations

from contextlib import closing

import msgspec
import psycopg
import pytest

from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.client.net.user_logins import LoginTarget
from moldau.client.views.declaration import ViewDeclaration, ViewKind
from moldau.serialization.masks.rules import MaskingRules
from moldau.sql.postgres.backend import Backend
from moldau.sql.service.limits import SqlLimits
from moldau.sql.service.process import QueryProcess
from moldau.testing import ThreadedBroker
from tests.support.postgres_port import serving

pytestmark = pytest.mark.prove

ROWS = 60_000  # enough for a scan to fetch on its own thread


def test_repeated_scans_reuse_their_memory(monkeypatch):
    processes = []
    run = QueryProcess.run

    def remember(process, *arguments, **named):
        processes.append(process)
        return run(process, *arguments, **named)

    monkeypatch.setattr(QueryProcess, "run", remember)
    view = ViewDeclaration(
        program="",
        name="v",
        topic="v",
        topic_id="",
        kind=ViewKind.UPDATING,
        columns={"n": "BIGINT", "note": "TEXT"},
        has_row_keys=True,
    )
    with ThreadedBroker() as broker:
        connection = Connection.build(broker.bootstrap_servers, "")
        Admin(connection).create_topic("v", 1, 1, {"moldau.view": msgspec.json.encode(view).decode()})
        producer = connection.producer({})
        for number in range(ROWS):
            producer.produce("v", b'{"n":1,"note":"%0400d"}' % number, b"%d" % number)
        assert producer.flush(60) == 0
        backend = Backend(
            LoginTarget("", connection, ""), SqlLimits(cache_bytes=1 << 20, timeout_s=600), MaskingRules()
        )
        sizes_mib = []
        with closing(backend), serving(backend) as url, psycopg.connect(url, autocommit=True) as client:
            for _ in range(10):
                assert client.execute("SELECT sum(n) FROM v").fetchone() == (ROWS,)
                sizes_mib.append(processes[-1].idle_bytes >> 20)
    assert len(set(processes)) == 1
    assert min(sizes_mib[-3:]) - max(sizes_mib[:3]) < 30, sizes_mib
