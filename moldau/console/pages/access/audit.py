"""The audit log page: logins, changes and denials."""

from __future__ import annotations

import json

from starlette.responses import Response

from moldau.client.errors import UnsupportedApi
from moldau.client.net.broker_pool import BrokerPool
from moldau.console.errors import PageError
from moldau.console.monitoring.audit_log import SETTING, AuditPage, audit_topic, newest
from moldau.console.page import Audience, ConsolePage, PageContext
from moldau.core.base.errors import KafkaError

PAGE = ConsolePage("/audit", "Audit log", audience=Audience.OPERATORS)
COUNT = 500
KINDS = ("authentication", "authorization", "administration", "limit", "move")


def _topic(brokers: BrokerPool) -> str | None:
    brokers.refresh()
    try:
        return audit_topic(brokers)
    except (KafkaError, UnsupportedApi):
        return None


@PAGE.get("/audit")
def show(context: PageContext) -> Response:
    """The newest events, filtered; `before` leads to older ones."""
    if context.login.tenant:
        raise PageError("The audit log covers the whole cluster. An operator can give you your tenant's events.", 403)
    topic = context.login.cached_with_brokers("audit topic", _topic).value
    q, kind, before = context.query.get("q", ""), context.query.get("kind", ""), context.query.get("before", "")
    refused = context.query.get("refused") == "1"
    if before and not (before.isascii() and before.isdigit() and len(before) < 19):
        raise PageError(f"{before[:40]!r} is not an offset.")
    found, age_s, problem = AuditPage([], 0, 0), None, ""
    if topic and before:
        found = newest(context.login.connection, topic, COUNT, int(before))
    elif topic:
        name = topic
        found, age_s, problem = context.login.cached("audit", lambda connection: newest(connection, name, COUNT))
    events = [
        each
        for each in found.events
        if (not kind or each.kind == kind) and (not refused or not each.allowed) and (not q or each.matches(q))
    ]
    return context.page(
        "audit.html",
        age_s=age_s,
        problem=problem,
        topic=topic,
        setting=SETTING,
        events=events,
        details=[json.dumps(each.data, indent=1, ensure_ascii=False) for each in events],
        found=found,
        kinds=KINDS,
        kind=kind,
        refused=refused,
        q=q,
        before=before,
    )
