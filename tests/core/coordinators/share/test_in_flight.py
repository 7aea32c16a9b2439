"""The runs of a share-partition against a model with one entry per offset."""

import random

import pytest

from moldau.core.coordinators.share.in_flight import ACCEPT, REJECT, RELEASE, RENEW, Demand, InFlightRecords, LogBatch
from moldau.core.coordinators.share.state import ACKNOWLEDGED, ACQUIRED, ARCHIVED, AVAILABLE, OffsetRange, merge
from moldau.core.metadata.configs.resource_configs import GroupSettings
from moldau.core.protocol.messages.share_fetch import AcknowledgementBatch
from tests.support.scale import seed_range


def acquire(records, log, demand, now_ms=0):
    """Delivery counts by offset."""
    first = records.next_offset()
    if first is None or first > log[-1].last:
        return {}
    last = records.last_wanted(demand.max_records)
    batches = []
    for batch in log:
        if batch.last >= first and (not batches or batches[-1].last < last):
            batches.append(batch)
    acquired = records.acquire(demand, batches, now_ms)
    return {offset: got.delivery_count for got in acquired for offset in range(got.first_offset, got.last_offset + 1)}


@pytest.mark.parametrize("seed", seed_range("in_flight_seeds", test=15, prove=1000))
def test_every_record_is_accepted_or_fails_exactly_once(seed):
    dice = random.Random(seed)
    log = [LogBatch(0, 0)]
    for _ in range(25):
        first = log[-1].last + dice.choice([1, 1, 1, 5])
        log.append(LogBatch(first, first + dice.randrange(8), is_aborted=dice.random() < 0.15))
    wanted, aborted = (
        {offset for batch in log if batch.is_aborted is kind for offset in range(batch.first, batch.last + 1)}
        for kind in (False, True)
    )
    settings = GroupSettings(
        share_partition_max_record_locks=20,
        share_record_lock_duration_ms=15,
        dead_letter_topic="d",
        share_retry_backoff_ms=seed % 2 * 10,
    )
    records = InFlightRecords(settings, 0)
    stored = []
    locks, finished = {}, set()
    for now_ms in range(5000):
        member = dice.choice("abc")
        step = dice.random()
        if now_ms >= records.next_expiry_ms:
            records.expire(now_ms)
        locks = {offset: lock for offset, lock in locks.items() if lock[1] > now_ms}
        held = sorted(offset for offset, lock in locks.items() if lock[0] == member)
        if step < 0.4:
            demand = Demand(member, dice.randint(1, 12), dice.randint(1, 12), dice.random() < 0.5)
            got = acquire(records, log, demand, now_ms)
            assert not got.keys() & (locks.keys() | finished | aborted)
            assert max(got.values(), default=0) <= settings.share_delivery_count_limit
            assert not demand.is_strict or len(got) <= demand.max_records
            locks |= dict.fromkeys(got, (member, now_ms + 15))
        elif step < 0.85 and held:
            kinds = {
                offset: dice.choice([ACCEPT, RELEASE, RELEASE, REJECT, RENEW]) for offset in held[:: dice.randint(1, 2)]
            }
            batches = [AcknowledgementBatch(offset, offset, [kind]) for offset, kind in kinds.items()]
            assert records.acknowledge("stranger", batches, now_ms) is not None
            assert records.acknowledge(member, batches, now_ms) is None
            locks |= {offset: (member, now_ms + 15 * (kind == RENEW)) for offset, kind in kinds.items()}
            finished |= {offset for offset, kind in kinds.items() if kind == ACCEPT}
        elif step < 0.98:
            failed = {offset for run in records.failed() for offset in range(run.first, run.last + 1)}
            assert not failed & (finished | aborted)
            finished |= failed
            records.archive(records.failed())
        merge(stored, records.take_changes(), records.start_offset)
        if step >= 0.98:  # another leader takes over
            records = InFlightRecords(settings, records.start_offset, stored)
            locks = {}
        assert records.counts[ACQUIRED] == sum(lock[1] > now_ms for lock in locks.values())
        assert sum(records.counts) == records.end_offset - records.start_offset
        if records.start_offset > log[-1].last:
            break
    assert wanted <= finished
    assert (records.start_offset, stored) == (log[-1].last + 1, [])


@pytest.mark.parametrize("seed", seed_range("in_flight_seeds", test=15, prove=1000))
def test_the_fast_paths_equal_the_general_ones(seed):
    dice = random.Random(seed)
    log = [LogBatch(0, 0)]
    for _ in range(60):
        first = log[-1].last + dice.choice([1, 1, 1, 1, 5])
        kinds = {"is_aborted": dice.random() < 0.1, "is_empty": dice.random() < 0.1}
        log.append(LogBatch(first, first + dice.randrange(5), **kinds))
    fast, general = (InFlightRecords(GroupSettings(share_partition_max_record_locks=30), 0) for _ in range(2))
    general._acquire_new = general._accept_run = lambda *_: None
    held = []
    for _ in range(200):
        if held and dice.random() < 0.5:
            offsets = held.pop(dice.randrange(len(held)))
            batch = AcknowledgementBatch(offsets[0], dice.choice(offsets[-2:]), [dice.choice([ACCEPT] * 5 + [RELEASE])])
            member = dice.choice("aaaaaaaaab")
            assert fast.acknowledge(member, [batch], 0) == general.acknowledge(member, [batch], 0)
        elif dice.random() < 0.1:
            fast.release_all("a", 0)
            general.release_all("a", 0)
        else:
            demand = Demand("a", dice.randint(1, 12), dice.randint(1, 12), dice.random() < 0.3)
            got = acquire(fast, log, demand)
            assert got == acquire(general, log, demand)
            held += [list(got)] * bool(got)
        assert repr(fast._runs) == repr(general._runs)
        assert (fast.start_offset, fast.counts, fast.changes) == (general.start_offset, general.counts, general.changes)


def test_the_end_of_a_session_releases_only_its_own_records():
    records = InFlightRecords(GroupSettings(), 0)
    log = [LogBatch(0, 0), LogBatch(1, 1)]
    assert [acquire(records, log, Demand(member, max_records=1, batch_size=1, is_strict=False)) for member in "ab"] == [
        {0: 1},
        {1: 1},
    ]
    records.release_all("a", 0)
    assert acquire(records, log, Demand("c", max_records=9, batch_size=9, is_strict=False)) == {0: 2}
    assert acquire(records, log, Demand("d", max_records=9, batch_size=9, is_strict=False)) == {}


def test_a_record_that_crashes_its_worker_fails_alone():
    records = InFlightRecords(GroupSettings(dead_letter_topic="d"), 0)
    log = [LogBatch(0, 63)]
    accepted = []
    while got := acquire(records, log, Demand("worker", max_records=500, batch_size=500, is_strict=False)):
        if 21 in got:
            records.release_all("worker", 0)
        else:
            records.acknowledge("worker", [AcknowledgementBatch(offset, offset, [ACCEPT]) for offset in got], 0)
            accepted += got
    assert sorted(accepted) == [offset for offset in range(64) if offset != 21]
    assert records.failed() == [(21, 21, 5, False)]


@pytest.mark.parametrize("cause", ["release", "end of session", "expiry"])
def test_the_backoff_doubles_up_to_its_maximum(cause):
    records = InFlightRecords(GroupSettings(share_retry_backoff_ms=100, share_retry_backoff_max_ms=500), 0)
    log = [LogBatch(0, 0)]
    demand = Demand("a", max_records=1, batch_size=1, is_strict=False)
    now_ms = 0
    assert acquire(records, log, demand) == {0: 1}
    for delivery, backoff_ms in enumerate((100, 200, 400, 500), 1):
        if cause == "release":
            records.acknowledge("a", [AcknowledgementBatch(0, 0, [RELEASE])], now_ms)
        elif cause == "end of session":
            records.release_all("a", now_ms)
        else:
            now_ms += 30_000
            assert records.expire(now_ms) == 1
        assert records.take_changes() == [(0, 0, AVAILABLE, delivery)]
        now_ms += backoff_ms
        assert records.next_expiry_ms == now_ms
        assert (records.expire(now_ms - 1), acquire(records, log, demand, now_ms - 1)) == (0, {})
        assert (records.expire(now_ms), acquire(records, log, demand, now_ms)) == (0, {0: delivery + 1})


@pytest.mark.parametrize(
    ("kinds", "delivered"),
    [([ACCEPT], 200), ([RELEASE], 20), ([ACCEPT, REJECT], 20)],
    ids=["others pass", "unfinished records are bounded", "stored ranges are bounded"],
)
def test_how_far_a_group_reads_beyond_a_delayed_record(kinds, delivered):
    records = InFlightRecords(GroupSettings(share_retry_backoff_ms=100, share_partition_max_record_locks=20), 0)
    log = [LogBatch(offset, offset) for offset in range(200)]
    while got := acquire(records, log, Demand("a", max_records=1, batch_size=1, is_strict=False)):
        (offset,) = got
        kind = kinds[offset % len(kinds)] if offset else RELEASE
        assert records.acknowledge("a", [AcknowledgementBatch(offset, offset, [kind])], 0) is None
    assert (records.start_offset, records.end_offset) == (0, delivered)
    records.expire(100)
    assert records.last_wanted(500) <= 20
    assert acquire(records, log, Demand("a", max_records=1, batch_size=1, is_strict=False)) == {0: 2}


def test_one_invalid_acknowledgement_rejects_all_of_the_partition():
    records = InFlightRecords(GroupSettings(), 0)
    acquire(records, [LogBatch(0, 3)], Demand("a", max_records=2, batch_size=2, is_strict=True))
    assert records.acknowledge("a", [AcknowledgementBatch(0, 0, [ACCEPT]), AcknowledgementBatch(1, 2, [ACCEPT])], 0)
    assert (records.counts[ACQUIRED], records.take_changes()) == (2, [])


@pytest.mark.parametrize("seed", range(30))
def test_stored_ranges_keep_the_furthest_state_of_each_offset(seed):
    dice = random.Random(seed)
    ranges = []
    model = {}
    for start in range(30):
        first = dice.randrange(60)
        state = dice.choice([AVAILABLE, ACKNOWLEDGED, ARCHIVED])
        count = dice.randint(1, 3)
        change = OffsetRange(first, first + dice.randrange(12), state, count)
        merge(ranges, [change], start)
        for offset in range(first, change.last_offset + 1):
            model[offset] = max(model.get(offset, ()), (state != AVAILABLE, count, state))
        flat = [(offset, count, state) for low, high, state, count in ranges for offset in range(low, high + 1)]
        assert flat == [(offset, *model[offset][1:]) for offset in sorted(model) if offset >= start]
