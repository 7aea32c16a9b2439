"""A transaction that holds back uploads is reported, but only after longer than any transaction may take."""

from types import SimpleNamespace

from moldau.core.server.remote.lost_markers import HANGING_MS, HangingTransaction


def log_with(first_open, active_base_offset=10):
    producers = SimpleNamespace(first_open=lambda: first_open)
    return SimpleNamespace(producers=producers, segments=[SimpleNamespace(base_offset=active_base_offset)])


def test_only_one_long_transaction_in_a_closed_segment_is_a_problem():
    watch = HangingTransaction()
    assert watch.problem(log_with(3), 0) == ""
    assert watch.problem(log_with(5), HANGING_MS) == ""
    assert watch.problem(log_with(5), 2 * HANGING_MS - 1) == ""
    assert watch.problem(log_with(5, active_base_offset=0), 2 * HANGING_MS) == ""
    assert "offset 5 does not end" in watch.problem(log_with(5), 2 * HANGING_MS)
    assert watch.problem(log_with(None), 2 * HANGING_MS) == ""
