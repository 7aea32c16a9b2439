"""The quota page: list, set and delete client quotas."""

from __future__ import annotations

import math

from starlette.responses import Response

from moldau.client.admin.quotas import alter_quotas, quotas
from moldau.console.errors import PageError
from moldau.console.page import ConsolePage, PageContext
from moldau.console.rendering.tables import paginate
from moldau.security.acl import AclOperation

PAGE = ConsolePage("/quotas", "Quotas", needs=AclOperation.DESCRIBE_CONFIGS)
KINDS = ("user", "client-id", "ip")
KEYS = {
    "producer_byte_rate": "Producer byte rate (bytes/s)",
    "consumer_byte_rate": "Consumer byte rate (bytes/s)",
    "request_percentage": "Request percentage",
    "controller_mutation_rate": "Controller mutation rate (per second)",
    "connection_creation_rate": "Connection creation rate (per second, by IP)",
}
DEFAULT = "<default>"
COLUMNS = ("user", "client-id", "ip", "key", "value")


@PAGE.get("/quotas")
def show(context: PageContext) -> Response:
    """Show the client quotas, with a form for adding one."""
    existing = context.showing(context.login.cached("quotas", quotas))
    rows = [
        {
            **{kind: (quota.entity[kind] or DEFAULT) if kind in quota.entity else None for kind in KINDS},
            "key": quota.key,
            "value": quota.value,
        }
        for quota in existing
    ]
    return context.page(
        "quotas.html",
        page=paginate(rows, context.query, "user", COLUMNS),
        kinds=KINDS,
        keys=KEYS,
        default=DEFAULT,
        may_alter=context.may(AclOperation.ALTER_CONFIGS),
    )


def _entity(context: PageContext) -> dict[str, str | None]:
    """Return the quota entity that the form names. Raise PageError if it names none."""
    names = {kind: context.form.get(kind, "").strip() for kind in KINDS}
    entity = {kind: None if name == DEFAULT else name for kind, name in names.items() if name}
    if not entity:
        raise PageError(f"Enter a user, a client id or an IP address; {DEFAULT} applies to all others.")
    return entity


@PAGE.post("/quotas")
def change(context: PageContext) -> Response:
    """Set the quota that the form describes."""
    key = context.form.get("key", "")
    text = context.form.get("value", "").strip()
    try:
        value = float(text)
    except ValueError:
        value = math.nan
    if not math.isfinite(value) or value <= 0:
        raise PageError(f"{text[:40]!r} is not a number above 0.")
    alter_quotas(context.login.connection, _entity(context), {key: value})
    return context.done("The quota was saved.", context.url("quotas"))


@PAGE.post("/quotas/delete")
def delete(context: PageContext) -> Response:
    alter_quotas(context.login.connection, _entity(context), {context.form.get("key", ""): None})
    return context.done("The quota was deleted.", context.url("quotas"))
