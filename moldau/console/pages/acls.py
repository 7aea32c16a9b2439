"""The ACL page: list, create and delete ACLs, and check whether an operation is allowed."""

from __future__ import annotations

from typing import Any

from starlette.responses import Response

from moldau.client.acls import acls, create_acls, delete_acls, rules
from moldau.client.model import may
from moldau.console.failures import PageError
from moldau.console.page import Context, Page, get, post
from moldau.console.tables import arranged
from moldau.console.watching import seen
from moldau.core.base.errors import ErrorCode, KafkaError
from moldau.security.acl import (
    ANY_HOST,
    CLUSTER_NAME,
    AclBinding,
    AclFilter,
    Explanation,
    Operation,
    Pattern,
    Permission,
    Resource,
)
from moldau.security.acl_text import KINDS, OPERATIONS, NotAnEntry, entries, parse, sentence, value_of, word

COLUMNS = ("principal", "resource", "name", "operation", "permission", "host")
LOCAL = "127.0.0.1"


def show(context: Context) -> Response:
    """The list of ACLs, and the result of an access check if the query requests one."""
    try:
        found, age_s, problem = context.login.cached("acls", acls)
    except KafkaError as error:
        if error.code != ErrorCode.SECURITY_DISABLED:
            raise
        return context.page(
            "absent.html",
            title="ACLs",
            missing="This cluster has no authorizer: every client may do everything.",
            step="To use ACLs, set on every broker:",
            example="authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        )
    q = context.query.get("q", "").lower()
    rows = [_row(each) for each in found if q in sentence(each).lower()]
    answer, wrong = None, ""
    if context.query.get("principal"):
        try:
            answer = explained(context, found)
        except NotAnEntry as error:
            wrong = str(error)
    return context.page(
        "acls.html",
        age_s=age_s,
        problem=problem,
        page=arranged(rows, context.query, "principal", COLUMNS),
        q=context.query.get("q", ""),
        kinds=[word(each) for each in KINDS],
        operations=[word(each) for each in OPERATIONS],
        answer=answer,
        rule=sentence(answer.acl) if answer and answer.acl else "",
        wrong=wrong,
        asked=context.query,
        told=context.login.cached("acl rules", rules).value,
        may_alter=may(seen(context.login).value.state.operations, Operation.ALTER),
    )


def explained(context: Context, found: list[AclBinding]) -> Explanation:
    """Run the access check of the query. Raises NotAnEntry."""
    asked = context.query
    principal = asked["principal"].strip()
    kind = value_of(asked.get("kind", "topic"), KINDS, "kind of resource")
    operation = value_of(asked.get("operation", "read"), OPERATIONS, "operation")
    name = CLUSTER_NAME if kind is Resource.CLUSTER else asked.get("name", "")
    told = context.login.cached("acl rules", rules).value
    who = principal if ":" in principal else f"User:{principal}"
    return told.authorizer(found).explain(who, asked.get("host", "").strip() or LOCAL, operation, kind, name)


def _row(each: AclBinding) -> dict[str, Any]:
    return {
        "principal": each.principal,
        "permission": word(Permission(each.permission)),
        "operation": word(Operation(each.operation)),
        "resource": word(Resource(each.resource)),
        "prefixed": each.pattern == Pattern.PREFIXED,
        "name": each.name,
        "host": each.host,
        "sentence": sentence(each),
    }


def create(context: Context) -> Response:
    """Create one ACL per selected operation, or the ACLs of the consumer or producer preset."""
    form = context.form
    principal = form.get("principal", "").strip()
    if not principal:
        raise PageError("Enter a principal, such as alice or User:alice.")
    who = principal if ":" in principal else f"User:{principal}"
    name, group = form.get("name", "").strip(), form.get("group", "").strip()
    pattern = Pattern.PREFIXED if form.get("prefixed") else Pattern.LITERAL

    def allow(kind: Resource, on: str, *operations: Operation) -> list[AclBinding]:
        return [AclBinding(kind, on, pattern, who, ANY_HOST, each, Permission.ALLOW) for each in operations]

    preset = form.get("preset", "")
    if preset and (not name or (preset == "consumer" and not group)):
        raise PageError("A consumer needs a topic and a group, a producer a topic.")
    if preset == "consumer":
        wanted = allow(Resource.TOPIC, name, Operation.READ, Operation.DESCRIBE)
        wanted += allow(Resource.GROUP, group, Operation.READ)
    elif preset == "producer":
        wanted = allow(Resource.TOPIC, name, Operation.WRITE, Operation.DESCRIBE)
    else:
        words = [form.get("permission", "allow"), who, ",".join(context.lists.get("operation", ())), "on"]
        words += [form.get("kind", "topic"), *(["prefixed"] if form.get("prefixed") else []), name]
        host = form.get("host", "").strip()
        wanted = entries([*words, *(["from", host] if host else [])])
    create_acls(context.login.connection, wanted)
    return context.done(f"Created: {'; '.join(map(sentence, wanted))}", context.url("acls"))


def delete(context: Context) -> Response:
    """Delete one entry."""
    wanted = parse(context.form.get("entry", ""))
    if not wanted:
        raise PageError("No ACL was selected.")
    count = delete_acls(context.login.connection, [AclFilter(*each) for each in wanted])
    text = f"Deleted: {'; '.join(map(sentence, wanted))}" if count else "The ACL was already deleted."
    return context.done(text, context.url("acls"))


PAGE = Page(
    "/acls", "ACLs", [get("/acls", show), post("/acls", create), post("/acls/delete", delete)], needs=Operation.DESCRIBE
)
