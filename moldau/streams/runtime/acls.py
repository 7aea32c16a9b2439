"""Derives a stream program's required ACLs from its name and its topics."""

from __future__ import annotations

from moldau.client.diagnostics.permission_check import GROUP, TOPIC, TRANSACTIONAL_ID, RequiredAcl
from moldau.streams.dsl.plan import ExecutionPlan


def required_acls(plan: ExecutionPlan, transactional_id: str) -> list[RequiredAcl]:
    """Return the ACLs that a program needs to run.

    The ACLs for ordinary outputs and dead letter topics have `is_vital=False`. The program can start without them,
    because it may never write to those topics.
    """
    prefix = f"{plan.app}-"
    created = plan.created_outputs
    late = list(filter(None, [plan.own_late_topic]))
    outputs = [topic for topic in (*plan.outputs, *plan.dead_letters) if topic not in (*created, *late)]
    inputs = [*plan.sources, *(join.what.table.topic for join in plan.joins.values())]
    internal = [topic for topic in plan.inputs if topic not in inputs]
    internal += plan.changelogs
    return [
        RequiredAcl("read", GROUP, plan.app),
        RequiredAcl("write", TRANSACTIONAL_ID, transactional_id, prefix),
        *(RequiredAcl("read", TOPIC, topic) for topic in dict.fromkeys(inputs)),
        *(RequiredAcl("write", TOPIC, topic, is_vital=False) for topic in dict.fromkeys(outputs)),
        *(RequiredAcl("write,create", TOPIC, topic, optional="describe-configs") for topic in created),
        *(RequiredAcl("write,create", TOPIC, topic, prefix, "describe-configs") for topic in late),
        *(RequiredAcl("read,write,create", TOPIC, topic, prefix, "delete,describe-configs") for topic in internal),
    ]
