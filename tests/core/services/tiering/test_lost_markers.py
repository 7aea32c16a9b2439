"""A transaction that holds back uploads is reported, but only after longer than any transaction may take."""

from types import SimpleNamespace

from moldau.core.log.producer_state.late_transaction import PADDING_MS, TransactionWatch
from moldau.core.services.tiering.lost_markers import hanging_problem

TIMEOUT_MS = 3_600_000
LATE_MS = TIMEOUT_MS + PADDING_MS + 1


def log_with(first_open, active_base_offset=10):
    producers = SimpleNamespace(first_open=lambda: first_open)
    return SimpleNamespace(producers=producers, segments=[SimpleNamespace(base_offset=active_base_offset)])


def test_only_one_long_transaction_in_a_closed_segment_is_a_problem():
    watch = TransactionWatch()

    def problem(log, now_ms):
        return hanging_problem(log, watch, TIMEOUT_MS, now_ms)

    assert problem(log_with(3), 0) == ""
    assert problem(log_with(5), LATE_MS) == ""
    assert problem(log_with(5), 2 * LATE_MS - 1) == ""
    assert problem(log_with(5, active_base_offset=0), 2 * LATE_MS) == ""
    assert "offset 5 is overdue" in problem(log_with(5), 2 * LATE_MS)
    assert problem(log_with(None), 2 * LATE_MS) == ""
