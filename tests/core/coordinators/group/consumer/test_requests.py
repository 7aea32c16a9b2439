"""Which heartbeats say everything."""

from __future__ import annotations

from moldau.core.coordinators.group.consumer.requests import ConsumerHeartbeatParams


def test_a_full_heartbeat_has_subscription_timeout_and_partitions() -> None:
    def is_full(**how: object) -> bool:
        said = {"topics": frozenset[str](), "rebalance_timeout_ms": 5, "owned": {}, **how}
        return ConsumerHeartbeatParams(group_id="g", member_id="m", epoch=1, **said).is_full  # type: ignore[arg-type]

    assert is_full()
    assert is_full(topics=None, regex="x")
    assert not is_full(topics=None)
    assert not is_full(rebalance_timeout_ms=-1)
    assert not is_full(owned=None)
