"""The user page: list, create and delete SCRAM users, and change passwords."""

from __future__ import annotations

import secrets

from starlette.responses import Response

from moldau.client.admin.users import delete_user, set_password, users
from moldau.console.errors import PageError
from moldau.console.page import ConsolePage, PageContext
from moldau.console.rendering.tables import paginate
from moldau.security.acl import AclOperation
from moldau.security.sasl.scram import ScramMechanism

PAGE = ConsolePage("/users", "Users", needs=AclOperation.DESCRIBE)
MECHANISMS = {mechanism.sasl_name: mechanism for mechanism in reversed(ScramMechanism)}
GENERATED_BYTES = 18


@PAGE.get("/users")
def show(context: PageContext) -> Response:
    """Show the SCRAM users, with a form for adding one."""
    accounts = context.showing(context.login.cached("users", users))
    q = context.query.get("q", "")
    rows = [{"name": user.name, "mechanisms": user.mechanisms} for user in accounts if q.lower() in user.name.lower()]
    page = paginate(rows, context.query, "name", ("name",))
    may_alter = context.may(AclOperation.ALTER)
    return context.page("users.html", page=page, q=q, mechanisms=list(MECHANISMS), may_alter=may_alter)


@PAGE.post("/users")
def change(context: PageContext) -> Response:
    """Create a user or change a password. If the password is left empty, one is generated and shown once."""
    name = context.form.get("name", "").strip()
    password = context.form.get("password", "")
    mechanism = MECHANISMS.get(context.form.get("mechanism", ""))
    if not name:
        raise PageError("A user needs a name.")
    if mechanism is None:
        raise PageError(f"Choose one of {', '.join(MECHANISMS)}.")
    generated = "" if password else secrets.token_urlsafe(GENERATED_BYTES)
    set_password(context.login.connection, name, password or generated, [mechanism])
    text = f"{name} can log in by {mechanism.sasl_name}."
    if generated:
        text = f"{text} The password is {generated} and is shown only once."
    return context.done(text, context.url("users"))


@PAGE.post("/users/delete")
def delete(context: PageContext) -> Response:
    """Delete all SCRAM credentials of a user."""
    name = context.form.get("name", "")
    (user,) = users(context.login.connection, [name])
    delete_user(context.login.connection, name, [MECHANISMS[mechanism] for mechanism in user.mechanisms])
    return context.done(f"{name} cannot log in by SCRAM any more.", context.url("users"))
