"""Who owns the partitions of a group."""

from moldau.client.model import GroupDescription, MemberDescription


def test_the_owner_of_an_anchor_owns_that_partition_of_each_topic() -> None:
    first = MemberDescription("a", "me@home+anchor=orders@", "/a", None, (("orders", 0),))
    second = MemberDescription("b", "moldau+anchor=orders@b:80", "/b", None, (("orders", 1),))
    committed = {("prices", 0): 5, ("prices", 2): 5}
    group = GroupDescription("shop", "stable", "classic", members=(first, second), committed=committed)
    assert group.owners == {("orders", 0): first, ("orders", 1): second, ("prices", 0): first}
    assert group.owners_of([("new", 1)])["new", 1] is second
    assert (first.label, second.label) == ("me@home", "moldau@b:80")


def test_other_members_own_only_their_assignment() -> None:
    member = MemberDescription("a", "moldau@", "/a", None, (("orders", 0),))
    group = GroupDescription("shop", "stable", "classic", members=(member,), committed={("prices", 0): 5})
    assert group.owners == {("orders", 0): member}
