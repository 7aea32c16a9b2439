"""Which records a share group acquires, and what acknowledgements do to them."""

from __future__ import annotations

from moldau.core.coordinators.share.in_flight import ACCEPT, GAP, REJECT, RELEASE, RENEW
from tests.conformance.asking import STALL_MS, Ask, scenario, waiting
from tests.conformance.forge import several
from tests.conformance.scenarios.trimming import trim
from tests.conformance.sharing import Session, ShareGroup, acquired
from tests.conformance.transacting import producer


def filled(ask: Ask, *batch_sizes: int, version: int = 2, **settings: object) -> tuple[ShareGroup, Session]:
    group = ShareGroup(ask, **settings)
    ask.fill(group.topic, *batch_sizes)
    return group, group.member(version=version)


@scenario
def share_fetch_whole_batches(ask: Ask) -> None:
    """By default, whole batches are acquired, in ranges of about the requested batch size."""
    _, member = filled(ask, *[3] * 10, version=1)
    member.fetch(1)
    member.fetch(4)
    member.fetch(13, batch_size=5)
    member.fetch(max_bytes=1)
    member.fetch(500, (0, 8, ACCEPT))
    member.acknowledge((9, 29, RELEASE))
    member.fetch(7)


@scenario
def share_fetch_record_limit(ask: Ask) -> None:
    """With a strict limit, members get parts of the same batch."""
    group, member = filled(ask, 5, 5)
    member.fetch(2, share_acquire_mode=1)
    group.member("other").fetch(4, share_acquire_mode=1, batch_size=1)
    member.acknowledge((0, 1, RELEASE))
    member.fetch(1, share_acquire_mode=1)
    member.fetch(2)


@scenario
def share_fetch_min_bytes(ask: Ask) -> None:
    """A share fetch gets less than its minimum once its wait is over."""
    _, member = filled(ask, 1, 1, 1)
    member.fetch(1, min_bytes=100)
    member.poll(min_bytes=100_000)


@scenario
def share_acknowledge_types(ask: Ask) -> None:
    """Only released records are delivered again."""
    group, member = filled(ask, 6)
    member.fetch()
    member.acknowledge((0, 4, RELEASE, ACCEPT, REJECT, GAP, RENEW), (5, 5, RELEASE))
    group.offsets()
    member.fetch()
    member.acknowledge((0, 0, ACCEPT), (4, 5, ACCEPT))
    member.poll()
    group.lag()


@waiting
def share_acknowledge_malformed(ask: Ask) -> None:
    """Acknowledgements need ascending offsets, and one known type or one for each offset."""
    _, member = filled(ask, 6)
    member.fetch()
    for batches in (
        [(2, 1, ACCEPT)],
        [(-2, 1, ACCEPT)],
        [(3, 4, ACCEPT), (0, 1, ACCEPT)],
        [(0, 1)],
        [(0, 2, ACCEPT, ACCEPT)],
        [(0, 0, 5)],
        [(0, 0, -1)],
        [(0, 1, ACCEPT), (1, 2, ACCEPT)],
    ):
        member.acknowledge(*batches)
        member.poll(500, *batches)
    member.acknowledge((0, 5, ACCEPT))


@scenario
def share_acknowledge_not_held(ask: Ask) -> None:
    """A partition's acknowledgements fail together unless the member holds all unfinished offsets in them."""
    group, member = filled(ask, 3, 3, 3)
    other = group.member("other")
    for session in (member, other, member):
        session.fetch(1)
    member.acknowledge((0, 2, ACCEPT), (3, 5, ACCEPT))
    member.acknowledge((6, 9, ACCEPT))
    member.acknowledge((9, 9, ACCEPT))
    for _ in range(2):
        member.acknowledge((6, 8, ACCEPT))
        other.acknowledge((4, 4, ACCEPT))
        member.acknowledge((0, 1, ACCEPT))
    member.acknowledge((3, 3, ACCEPT))
    member.acknowledge((0, 2, REJECT))
    other.acknowledge((3, 3, ACCEPT), (5, 5, ACCEPT))
    member.acknowledge((9, 9, ACCEPT))


@scenario
def share_renew(ask: Ask) -> None:
    """A request that renews locks must say so, and cannot fetch."""
    _, member = filled(ask, 3, 3)
    member.fetch(1)
    member.acknowledge((0, 2, RENEW))
    member.acknowledge((0, 2, RENEW), is_renew_ack=False)
    member.fetch(1, (0, 2, RENEW), is_renew_ack=True)
    member.fetch(0, (0, 2, RENEW), is_renew_ack=True, max_wait_ms=0, min_bytes=0, max_bytes=0)
    member.acknowledge((0, 2, ACCEPT))


@scenario
def share_renew_disabled(ask: Ask) -> None:
    """A share group can forbid renewals."""
    _, member = filled(ask, 2, renew_acknowledge_enable="false")
    member.fetch()
    member.acknowledge((0, 1, ACCEPT, RENEW))
    member.acknowledge((0, 1, RELEASE))
    member.fetch()


@scenario
def share_lock_expires(ask: Ask) -> None:
    """Records whose lock has expired go to another member."""
    group, member = filled(ask, 3, record_lock_duration_ms=1000)
    member.fetch()
    group.member("other").fetch_eventually()


@scenario
def share_delivery_limit(ask: Ask) -> None:
    """Records that keep failing come in smaller portions, and are archived after five deliveries."""
    group, member = filled(ask, 8)
    offsets = acquired(member.fetch())
    while offsets:
        member.acknowledge(*((offset, offset, RELEASE) for offset in offsets))
        offsets = acquired(member.poll())
    group.lag()


@scenario
def share_delivery_counts_mixed(ask: Ask) -> None:
    """A failing record comes with the rest of its batch if enough other records precede it."""
    _, member = filled(ask, 4)
    member.fetch()
    for first in (3, 3, 0):
        member.acknowledge((first, 3, RELEASE))
        member.fetch()


@scenario
def share_lock_limit(ask: Ask) -> None:
    """The oldest unfinished record limits how far a share group reads ahead."""
    _, member = filled(ask, *[40] * 5, partition_max_record_locks=100)
    member.fetch()
    member.poll()
    member.acknowledge((0, 0, RELEASE), (1, 119, ACCEPT))
    member.fetch()
    member.poll()
    member.acknowledge((0, 0, ACCEPT))
    member.fetch()


@scenario
def share_start_by_duration(ask: Ask) -> None:
    """`by_duration` starts a share group at the first record that is recent enough."""
    group = ShareGroup(ask, auto_offset_reset="by_duration:PT2H")
    for timestamp in (ask.now - 86_400_000, ask.now):
        ask.produce(group.topic, several(2, timestamp))
    group.member().fetch()


@waiting
def share_start_at_latest(ask: Ask) -> None:
    """`latest` skips what was produced before a share group's first fetch."""
    group, member = filled(ask, 3, auto_offset_reset="latest")
    member.fetch(max_wait_ms=STALL_MS)
    member.acknowledge((0, 0, ACCEPT))  # changes nothing, but waits for earlier writes
    group.offsets()
    ask.fill(group.topic)
    member.fetch()


@scenario
def share_records_deleted(ask: Ask) -> None:
    """A share group skips deleted records, and ignores their acknowledgements."""
    group, member = filled(ask, 3, 3, 3, 3)
    member.fetch(6, batch_size=1)
    member.acknowledge((0, 2, RELEASE))
    trim(ask, group.topic, (0, 7))
    member.fetch_eventually()
    member.acknowledge((3, 5, RELEASE))
    member.acknowledge((7, 11, ACCEPT))
    member.poll()
    group.lag()


def read_transactions(ask: Ask, isolation: str) -> None:
    group = ShareGroup(ask, isolation_level=isolation)
    member = group.member()
    writer = producer(ask, insists=True)
    for commit in (True, False, True, None):
        writer.add(group.topic.name, 0)
        writer.produce(group.topic, b"a", b"b")
        if commit is not None:
            writer.end(commit=commit)
            writer.at_rest()
    offsets = acquired(member.fetch())
    member.acknowledge(*((offset, offset, RELEASE) for offset in offsets))
    member.fetch()
    member.poll()
    writer.end()
    writer.at_rest()
    member.fetch()
    group.lag()


@scenario
def share_read_committed(ask: Ask) -> None:
    """A read_committed share group skips aborted records, and waits for open transactions."""
    read_transactions(ask, "read_committed")


@waiting
def share_read_uncommitted(ask: Ask) -> None:
    """A read_uncommitted share group gets the records of all transactions."""
    read_transactions(ask, "read_uncommitted")
