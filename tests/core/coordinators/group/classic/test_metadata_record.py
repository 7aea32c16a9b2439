"""Members into a record and back."""

from __future__ import annotations

from moldau.core.base.pending import Pending
from moldau.core.coordinators.group.classic import metadata_record
from moldau.core.coordinators.group.classic.member import ClassicGroupMember
from moldau.core.coordinators.group.classic.membership import ClassicMembership
from moldau.core.protocol.stored.groups import GroupMetadataValue


def made() -> ClassicMembership:
    members = ClassicMembership()
    for number, instance in enumerate(("i", None)):
        members.put(
            ClassicGroupMember(
                member_id=f"m{number}",
                instance_id=instance,
                client_id="c",
                client_host="/h",
                rebalance_timeout_ms=60_000,
                session_timeout_ms=10_000,
                protocols=(("range", b"r%d" % number), ("sticky", b"s")),
            )
        )
    return members


def record() -> GroupMetadataValue:
    return metadata_record.stable(made(), {"m0": b"A", "m1": b""}, "consumer", "range", 7, 123)


def test_restore_rebuilds_the_members_from_the_record() -> None:
    members = ClassicMembership()
    assert metadata_record.restore(members, record()) == []
    assert members.leader == "m0"
    assert members.instances == {"i": "m0"}
    first = members.by_id["m0"]
    assert (first.protocols, first.assignment, first.client_id, first.client_host) == (
        (("range", b"r0"),),
        b"A",
        "c",
        "/h",
    )
    assert (first.rebalance_timeout_ms, first.session_timeout_ms) == (60_000, 10_000)


def test_live_members_keep_what_the_record_does_not_have() -> None:
    members = made()
    waiter: Pending[object] = Pending()
    members.by_id["m1"].waiting_sync = waiter
    members.unsynced = {"m1"}
    metadata_record.restore(members, record())
    assert members.by_id["m0"].protocols == (("range", b"r0"), ("sticky", b"s"))
    assert members.by_id["m0"].assignment == b"A"
    assert (members.waiters(), members.unsynced) == ([waiter], {"m1"})


def test_the_record_overrides_live_members_that_differ() -> None:
    members = made()
    value = record()
    value.protocol = "uniform"
    value.leader = "m1"
    value.members[1].subscription = b"u"
    assert metadata_record.restore(members, value) == []
    assert members.by_id["m1"].protocols == (("uniform", b"u"),)
    assert members.choose_protocol() == "uniform"
    assert members.leader == "m1"


def test_members_that_the_record_lacks_are_removed() -> None:
    members = made()
    assert metadata_record.restore(members, metadata_record.empty("consumer", 8, 124)) == ["m0", "m1"]
    assert (len(members), members.leader, members.instances) == (0, None, {})


def test_very_old_records_have_no_rebalance_timeout() -> None:
    value = record()
    value.members[0].rebalance_timeout = -1
    members = ClassicMembership()
    metadata_record.restore(members, value)
    assert members.by_id["m0"].rebalance_timeout_ms == 10_000
