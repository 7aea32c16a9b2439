"""The warm-up of a JVM ends when its compiler is idle, or after a bounded number of rounds."""

from bench import jit


def rounds_of_warm_up(monkeypatch, busy_rounds):
    ran = []
    monkeypatch.setattr(jit, "compiler_seconds", lambda pids: 1000.0 * min(len(ran), busy_rounds))
    return ran, jit.warm_up([1], ran.append)


def test_the_warm_up_ends_after_the_first_round_without_compilation(monkeypatch):
    assert rounds_of_warm_up(monkeypatch, 3) == ([0, 1, 2, 3], 0.0)


def test_a_compiler_that_stays_busy_is_reported(monkeypatch):
    ran, cores = rounds_of_warm_up(monkeypatch, 1000)
    assert len(ran) == jit.ROUNDS_MAX
    assert cores > jit.WARM_BELOW_CORES
