"""The rights of a stream program follow from its name, `APP`, and from its topics.

- **A stream program** needs `read on topic INPUT`, `write on topic OUTPUT`, `read on group APP`,
  `write on transactional-id prefixed APP-` and `read,write,create,delete,describe-configs on topic prefixed APP-`. A
  dead letter topic counts as an output.
- **A SQL view**, or an output with `create=True`, also needs `create` while its topic is missing. Its
  `cleanup.policy` is checked only with `describe-configs`.
- **A rebuild** also needs `read` on the outputs.
- **A reset** also needs `delete` on the group.
"""

from __future__ import annotations

from moldau.client.diagnostics.permission_check import GROUP, TOPIC, TRANSACTIONAL_ID, RequiredAcl
from moldau.streams.dsl.plan import ExecutionPlan


def required_acls(plan: ExecutionPlan, transactional_id: str) -> list[RequiredAcl]:
    """Outputs and dead letter topics are not vital, because they may never get a record."""
    prefix = f"{plan.app}-"
    created = plan.created_outputs
    outputs = [topic for topic in (*plan.outputs, *plan.dead_letters) if topic not in created]
    inputs = [*plan.sources, *(join.what.table.topic for join in plan.joins.values())]
    internal = [topic for topic in plan.inputs if topic not in inputs]
    internal += plan.changelogs
    return [
        RequiredAcl("read", GROUP, plan.app),
        RequiredAcl("write", TRANSACTIONAL_ID, transactional_id, prefix),
        *(RequiredAcl("read", TOPIC, topic) for topic in dict.fromkeys(inputs)),
        *(RequiredAcl("write", TOPIC, topic, is_vital=False) for topic in dict.fromkeys(outputs)),
        *(RequiredAcl("write,create", TOPIC, topic, optional="describe-configs") for topic in created),
        *(RequiredAcl("read,write,create", TOPIC, topic, prefix, "delete,describe-configs") for topic in internal),
    ]
