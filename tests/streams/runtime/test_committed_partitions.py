"""A transaction has an offset for each task number, so that the next owner of any task waits for it."""

from types import SimpleNamespace

from moldau.streams.runtime.membership import GroupMembership


def test_the_anchor_covers_the_owned_numbers_without_a_changed_partition():
    owned = {(topic, number) for topic in ("customers", "orders") for number in (0, 1, 3)}
    member = SimpleNamespace(
        open=owned,
        _owned=owned,
        must_renew_offsets=False,
        _assignor=SimpleNamespace(anchor="customers"),
        _engine=SimpleNamespace(partitions={"customers": 4}),
    )
    changed = {("orders", 1), ("orders", 2), ("closed", 3)}
    assert GroupMembership.to_commit(member, changed) == {("customers", 0), ("orders", 1), ("customers", 3)}
