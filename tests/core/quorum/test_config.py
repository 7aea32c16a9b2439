"""What the settings of the metadata log come to."""

from __future__ import annotations

from moldau.core.quorum.config import LEAST_WAIT_MS, QuorumConfig


def test_timeouts_default_to_kafkas_and_are_never_zero() -> None:
    assert QuorumConfig().timing() == (1000, 2000, 1000, 20)
    impatient = QuorumConfig(election_timeout_ms=0, fetch_timeout_ms=0, election_backoff_max_ms=0, retry_backoff_ms=0)
    assert set(impatient.timing()) == {LEAST_WAIT_MS}
