"""What it costs to log permitted reads and writes, for the smallest requests.

The peer is Moldau with the same authorizer and login, and without an audit log. The interval is as short as it can be,
so that each round includes the beginning of an interval.
"""

from __future__ import annotations

from contextlib import AbstractContextManager

from bench.rows import Row
from bench.sides import Side
from bench.tenants import Comparison, Secured, SecuredProduce, SecuredRequests, secured_broker
from tests.support.wire.simple_requests import fetch_request


def _audited(side: Side) -> AbstractContextManager[Secured]:
    settings = {
        "moldau.audit.dir": str(side.broker.directory / "secured" / "audit"),
        "moldau.audit.topic": "audit",
        "moldau.audit.authorization": "all",
        "moldau.audit.authorization.interval.ms": "1000",
    }
    return secured_broker(side, settings if side.name == "moldau" else {}, has_tenant=False)


def audit_rows() -> list[Row]:
    audited = Comparison("audit", "an audited", "Moldau without an audit log", _audited)
    return [SecuredProduce(1, audited), SecuredRequests("Fetch", fetch_request, 17, audited)]
