"""The ACLs that a stream program needs."""

from __future__ import annotations

from moldau.client.rights import GROUP, TOPIC, TRANSACTIONAL_ID, Right
from moldau.streams.plan import Plan
from moldau.streams.topology import Sink, Source, steps


def rights_of(plan: Plan, transactional_id: str) -> list[Right]:
    """Outputs and dead letter topics are not vital, because they may never get a record."""
    prefix = f"{plan.app}-"
    parts = [step.what for _, step in steps([root for roots in plan.sources.values() for root in roots])]
    outputs = [part.topic for part in parts if isinstance(part, Sink)]
    outputs += [part.dead_letters for part in parts if isinstance(part, Source) and part.dead_letters]
    inputs = [*plan.sources, *(join.what.table.topic for join in plan.joins.values())]
    internal = [topic for topic in plan.inputs if topic not in inputs]
    internal += [table.changelog for table in plan.tables.values()]
    return [
        Right("read", GROUP, plan.app),
        Right("write", TRANSACTIONAL_ID, transactional_id, prefix),
        *(Right("read", TOPIC, topic) for topic in dict.fromkeys(inputs)),
        *(Right("write", TOPIC, topic, is_vital=False) for topic in dict.fromkeys(outputs)),
        *(Right("read,write,create", TOPIC, topic, prefix, "delete,describe-configs") for topic in internal),
    ]
