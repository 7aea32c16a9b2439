"""How groups look from outside."""

from __future__ import annotations

from moldau.core.coordinators.group.classic.description import group_overview
from moldau.core.coordinators.group.requests import GroupOverview
from moldau.core.coordinators.group.states import ClassicGroupState
from tests.support.coordinators.classic_groups import GROUP, Groups


def test_metadata_is_shown_of_stable_groups_only() -> None:
    groups = Groups()
    leader, _follower = groups.stable(2)
    stable = groups.describe()
    assert (stable.state, stable.protocol_type, stable.protocol) == (ClassicGroupState.STABLE, "consumer", "range")
    assert stable.members[0] == (leader, None, "client", "/127.0.0.1", b"wants t", b"0")
    groups.enter()
    rebalancing = groups.describe()
    assert (rebalancing.state, rebalancing.protocol) == (ClassicGroupState.PREPARING_REBALANCE, "")
    assert [member.metadata for member in rebalancing.members] == [b"", b"", b""]
    assert [member.assignment for member in rebalancing.members] == [b"0", b"1", b""]


def test_a_listed_group_has_its_type_and_state() -> None:
    groups = Groups()
    groups.commit(1)
    assert group_overview(groups.shard().groups[GROUP]) == GroupOverview(GROUP, "", ClassicGroupState.EMPTY)
