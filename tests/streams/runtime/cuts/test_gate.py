"""The gate lets a step end only where the fed records are whole database transactions."""

from random import Random

import pytest

from moldau.client.consumer.bulk_reader import FetchedPartition
from moldau.core.protocol.batch import Record, build_batch, read_batches
from moldau.streams.runtime.cuts.gate import CutGate, GateCut

A = "a", 0
B = "b", 0


class Session:
    """Feeds whatever the gate releases."""

    def __init__(self, *cuts, start=(0, 0), step_records=100, partition_bytes=10_000):
        self.fetched = dict(zip((A, B), start, strict=True))
        self.fed = dict(self.fetched)
        self.limits = {}
        self.gate = CutGate(dict(self.fed), step_records=step_records, partition_bytes=partition_bytes)
        for cut in cuts:
            self.cut(*cut)

    def cut(self, a, b, is_whole=True):
        self.gate.add_cut(GateCut({A: a, B: b}, is_whole))

    def fetch(self, partition, end, markers=()):
        position = self.fetched[partition]
        offsets = [offset for offset in range(position, end) if offset not in markers]
        data = b"".join(
            build_batch([Record(offset, timestamp=0, key=None, value=b"")], base_offset=offset) for offset in offsets
        )
        self.gate.hold(FetchedPartition(*partition, position, end, list(read_batches(data)), end))
        self.fetched[partition] = end

    def feed(self):
        self.gate.advance(self.fetched, self.limits)
        for part in self.gate.release():
            assert part.position == self.fed[part[:2]]
            self.fed[part[:2]] = part.next_position
        return self.fed[A], self.fed[B]

    def step(self):
        return *self.feed(), self.gate.commit(self.fed)


def test_records_wait_for_their_cut_and_for_the_other_partitions():
    session = Session((0, 0))
    session.fetch(A, 3)
    assert session.step() == (0, 0, True)
    session.cut(2, 1)
    assert session.step() == (0, 0, True)
    session.fetch(B, 1)
    assert session.step() == (2, 1, True)
    assert session.gate.positions == {A: 2}


def test_markers_after_the_cut_are_passed():
    session = Session((1, 0))
    session.fetch(A, 4, markers=(1, 2))
    assert session.step() == (3, 0, True)


def test_the_state_before_a_large_transaction_is_committed_before_its_records_pass():
    session = Session((1, 0), (3, 0, False))
    session.fetch(A, 4)
    session.feed()
    assert session.step() == (1, 0, True)
    assert session.step() == (3, 0, False)
    session.cut(3, 0)
    assert session.step() == (3, 0, True)


def test_a_large_transaction_of_other_tables_holds_nothing_back():
    session = Session((0, 0), (0, 0, False))
    assert [session.step(), session.step()] == [(0, 0, True)] * 2


def test_a_step_spans_many_cuts_up_to_its_limit_and_at_least_one():
    session = Session(*((end, 0) for end in (1, 2, 3, 4, 5, 20)), step_records=3)
    session.fetch(A, 20)
    assert [session.step()[0] for _ in range(3)] == [3, 5, 20]


def test_records_that_do_not_fit_into_memory_pass_before_the_rest_has_arrived():
    session = Session((5, 1), partition_bytes=100)
    session.fetch(A, 4)
    assert session.gate.full == {A}
    assert session.step() == (4, 0, False)
    assert not session.gate.full
    session.cut(6, 1)
    session.fetch(A, 6)
    session.fetch(B, 1)
    assert session.step() == (5, 1, True)


def test_no_step_ends_at_a_cut_that_was_passed_before_a_restart():
    session = Session((1, 1), (3, 2), start=(2, 1))
    assert session.step() == (2, 1, False)
    session.fetch(A, 3)
    session.fetch(B, 2)
    assert session.step() == (3, 2, True)


def test_a_run_with_limits_commits_its_last_cut_and_then_holds_no_record():
    session = Session((1, 1), (2, 2), (3, 2))
    session.limits = {A: 3, B: 1}
    session.fetch(A, 3)
    session.fetch(B, 1)
    assert [session.step(), session.step()] == [(1, 1, True), (3, 1, False)]


def test_cuts_of_lost_records_are_dropped():
    session = Session((9, 0), (2, 0))
    session.fetch(A, 2)
    assert session.step() == (2, 0, True)


@pytest.mark.parametrize("seed", range(20))
def test_steps_end_only_at_whole_cuts_in_any_order_of_arrival(seed):
    chance = Random(seed)
    cuts = [(0, 0, True)]
    for number in range(20):
        a, b, _ = cuts[-1]
        cuts.append((a + chance.randrange(3), b + chance.randrange(3), number == 19 or chance.random() < 0.6))
    unsent = list(cuts)
    session = Session(step_records=chance.choice([1, 8]), partition_bytes=chance.choice([1, 300]))
    for _ in range(150):
        if unsent and chance.random() < 0.5:
            session.cut(*unsent.pop(0))
        partition, end = chance.choice([(A, cuts[-1][0]), (B, cuts[-1][1])])
        if session.fetched[partition] < end and partition not in session.gate.full:
            session.fetch(partition, min(end, session.fetched[partition] + chance.randint(1, 4)))
        fed = session.feed()
        if chance.random() < 0.5 and session.gate.commit(session.fed):
            assert (*fed, True) in cuts
    assert session.step() == cuts[-1]
