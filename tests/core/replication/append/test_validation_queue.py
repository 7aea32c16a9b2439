"""The order in which batches pass a gate, and what becomes of those that are held back."""

from __future__ import annotations

from typing import Any

from hypothesis import given, settings
from hypothesis import strategies as st

from moldau.core.base.errors import ErrorCode, Refusal
from moldau.core.log.conditional_append.claims import VersionClaim
from moldau.core.log.config import LogConfig
from moldau.core.log.validation.record_validator import VERSIONS_ONLY, RecordRules
from moldau.core.log.validation.validation_jobs import ValidationJob, ValidationResult, run_job
from moldau.core.protocol.batch import ProducerSequence, Record, RecordBatch, build_batch
from moldau.core.replication.append.validation_queue import (
    QUEUE_FULL,
    OutcomeCallback,
    ValidationQueue,
    ValidationQueues,
)
from moldau.core.replication.partition import Partition
from tests.support.log.log_rig import LogRig
from tests.support.log.versioned_batches import versioned_batch
from tests.support.manual_clock import ManualClock
from tests.support.scale import examples

NOW = 1_700_000_000_000


class Recoder:
    """Does its jobs when the test says so, in any order."""

    def __init__(self) -> None:
        self.jobs: list[tuple[ValidationJob, OutcomeCallback]] = []

    def submit(self, job: ValidationJob, done: OutcomeCallback) -> None:
        self.jobs.append((job, done))

    def work(self, number: int = 0) -> None:
        job, done = self.jobs.pop(number)
        done(run_job(job))


class Case:
    def __init__(self, rules: RecordRules | None = RecordRules("gzip"), bytes_max: int = 1 << 20) -> None:  # noqa: B008 - frozen
        self.recoder = Recoder()
        self.validation_queues = ValidationQueues(self.recoder, ManualClock(NOW), bytes_max)
        self.gate = ValidationQueue(self.validation_queues, "t-0", LogConfig(), rules)
        self.passed: list[Any] = []

    def take(self, number: int, *, large: bool = False, key: bytes | None = b"k", deadline_ms: int = 1000) -> Any:
        """Bring a batch; what passes at once is written down like what passes later."""
        batch = build_batch([Record(0, NOW, key, b"%d" % number + bytes(5000 * large))])
        taken = self.gate.take(batch, self._note, deadline_ms)
        if taken is not None:
            self._note(taken)
        return taken

    def _note(self, outcome: ValidationResult) -> None:
        if isinstance(outcome, Refusal):
            self.passed.append(outcome.code)
        else:
            (record,) = RecordBatch(outcome).records()
            self.passed.append(int((record.value or b"").strip(b"\0")))


def test_small_batches_are_validated_inline_and_large_ones_in_the_pool() -> None:
    case = Case()
    assert RecordBatch(case.take(1)).codec == 1
    assert case.take(2, large=True) is None
    assert case.gate.waiting
    case.recoder.work()
    assert (case.passed, case.gate.waiting, case.validation_queues.bytes_held) == ([1, 2], False, 0)


def test_a_batch_that_is_expensive_to_check_goes_to_the_pool() -> None:
    case = Case()
    batch = build_batch([Record(0, NOW, b"k", bytes(100_000))], compression="zstd")
    assert case.gate.take(batch, case._note, 1000) is None
    many = build_batch([Record(n, NOW, b"k", b"") for n in range(100)])
    assert case.gate.take(many, case._note, 1000) is None
    slow = Case(RecordRules("zstd", 22))
    assert slow.take(1) is None


def test_a_transaction_has_higher_limits_for_inline_validation() -> None:
    case = Case(RecordRules(keyed=True))
    medium, large = (build_batch([Record(n, NOW, b"k", bytes(100)) for n in range(count)]) for count in (100, 200))
    assert case.gate.take(medium, case._note, 1000, transactional=True) == medium
    assert case.gate.take(large, case._note, 1000, transactional=True) is None


def test_later_batches_wait_for_earlier_ones() -> None:
    case = Case()
    assert [case.take(number, large=number % 2 == 0) for number in range(5)] == [None] * 5
    for number in (4, 2, 1, 1):
        case.recoder.work(number)
        assert case.passed == []
    case.recoder.work()
    assert case.passed == [0, 1, 2, 3, 4]


@settings(max_examples=examples(15), deadline=None)
@given(st.lists(st.sampled_from(["small", "large", "work"]), max_size=30), st.randoms())
def test_batches_pass_in_the_order_of_arrival(steps: list[str], random: Any) -> None:
    case = Case()
    brought = 0
    for step in [*steps, *["work"] * len(steps)]:
        if step != "work":
            case.take(brought, large=step == "large")
            brought += 1
        elif case.recoder.jobs:
            case.recoder.work(random.randrange(len(case.recoder.jobs)))
    assert case.passed == list(range(brought))
    assert case.validation_queues.bytes_held == 0


def test_a_rejected_batch_does_not_hold_up_later_ones() -> None:
    case = Case(RecordRules("gzip", keyed=True))
    assert case.take(1, large=True, key=None) is None
    assert case.take(2) is None
    case.recoder.work(1)
    case.recoder.work()
    assert case.passed == [ErrorCode.INVALID_RECORD, 2]
    taken = case.gate.take(b"no batch", case._note, 0)
    assert isinstance(taken, Refusal)
    assert taken.code == ErrorCode.INVALID_RECORD


def test_a_full_queue_rejects_further_batches() -> None:
    case = Case(bytes_max=6000)
    assert case.take(1, large=True) is None
    assert case.take(2, large=True) is QUEUE_FULL
    case.recoder.work()
    assert case.take(3, large=True) is None


def test_a_batch_past_its_deadline_times_out_and_is_not_appended() -> None:
    case = Case()
    case.take(1, large=True, deadline_ms=10)
    case.take(2, large=True, deadline_ms=20)
    case.gate.expire(10)
    assert case.passed == [ErrorCode.REQUEST_TIMED_OUT]
    case.recoder.work()
    case.recoder.work()
    assert case.passed == [ErrorCode.REQUEST_TIMED_OUT, 2]


def test_closing_fails_all_waiting_batches() -> None:
    case = Case()
    for number in range(3):
        case.take(number, large=True)
    case.gate.close(ErrorCode.NOT_LEADER_OR_FOLLOWER)
    assert case.passed == [ErrorCode.NOT_LEADER_OR_FOLLOWER] * 3
    case.recoder.work()
    assert (len(case.passed), case.validation_queues.bytes_held) == (3, 0)


def test_without_rules_the_last_batches_still_pass_in_order() -> None:
    case = Case()
    case.take(1, large=True)
    case.gate.rules = None
    assert case.take(2) is None
    case.recoder.work()
    assert case.passed == [1, 2]
    assert RecordBatch(case.take(3)).codec == 0


def test_a_failing_callback_does_not_hold_up_the_others() -> None:
    case = Case()

    def broken(_outcome: ValidationResult) -> None:
        raise ValueError("a bug")

    batch = build_batch([Record(0, NOW, b"k", bytes(5000))])
    assert case.gate.take(batch, broken, 1000) is None
    case.take(2)
    case.recoder.work()
    case.recoder.work()
    assert case.passed == [2]


# -- the gate of a partition

PACKED = LogConfig(compression_type="zstd")


def partition_of(config: LogConfig, *, internal: bool = False) -> tuple[Partition, Recoder]:
    recoder = Recoder()
    log = LogRig().log(config=config)
    return Partition(log, 1, internal=internal, gates=ValidationQueues(recoder, ManualClock(NOW), 1 << 20)), recoder


def test_only_topics_that_look_at_records_have_a_gate() -> None:
    assert partition_of(LogConfig())[0].gate is None
    assert partition_of(PACKED, internal=True)[0].gate is None
    assert partition_of(PACKED)[0].gate is not None
    assert partition_of(LogConfig(cleanup_policy=("compact",)))[0].gate is not None


def test_reconfiguring_changes_the_rules_and_keeps_the_order() -> None:
    partition, recoder = partition_of(LogConfig())
    partition.reconfigure(PACKED)
    gate = partition.gate
    passed = list[ValidationResult]()
    assert gate is not None
    large, small = (build_batch([Record(0, NOW, b"k", bytes(size))]) for size in (5000, 1))
    assert gate.take(large, passed.append, 1000) is None
    partition.reconfigure(LogConfig())
    assert partition.gate is gate
    assert gate.take(small, passed.append, 1000) is None
    recoder.work()
    assert [RecordBatch(outcome).codec for outcome in passed if isinstance(outcome, bytes)] == [4, 0]
    partition.reconfigure(LogConfig())
    assert partition.gate is None


def test_a_partition_waits_for_its_gate_and_ends_it() -> None:
    partition, _ = partition_of(PACKED)
    gate = partition.gate
    passed = list[ValidationResult]()
    assert gate is not None
    large = build_batch([Record(0, NOW, b"k", bytes(5000))])
    for deadline_ms in (10, 100):
        assert gate.take(large, passed.append, deadline_ms) is None
    assert partition.waiting
    partition.expire(50)
    assert passed == [Refusal(ErrorCode.REQUEST_TIMED_OUT)]
    partition.close(ErrorCode.NOT_LEADER_OR_FOLLOWER)
    assert passed[1:] == [Refusal(ErrorCode.NOT_LEADER_OR_FOLLOWER)]
    assert not partition.waiting


def test_plain_versioned_batches_take_the_fast_path() -> None:
    case = Case(VERSIONS_ONLY)
    batch = versioned_batch([("a", 1)], "x")
    claimed = case.gate.peek(batch)
    assert (claimed, claimed and claimed.claims) == (batch, [VersionClaim(b"a", 1, b"x")])
    broken = bytearray(batch)
    broken[-1] ^= 1
    others = [
        bytes(broken),
        batch[:40],
        versioned_batch([("a", 1)], compression="zstd"),
        versioned_batch([("a", 1)], transactional=True, producer=ProducerSequence(1, 0, 0)),
        versioned_batch([("a", n) for n in range(1, 40)]),
        build_batch([Record(0, NOW, b"k", b"")]),
    ]
    assert [case.gate.peek(other) for other in others] == [None] * len(others)
    assert Case().gate.peek(batch) is None
