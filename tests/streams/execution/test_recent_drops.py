"""The texts for dropped records."""

from __future__ import annotations

from moldau.streams.execution.recent_drops import RecentDrops, describe_drops
from moldau.streams.operators.deduplication import DUPLICATE


def test_the_status_explains_a_dropped_duplicate() -> None:
    drops = RecentDrops()
    drops.add(DUPLICATE, ("orders", 0, 7), 1000)
    assert [(error.reason, error.message) for error in drops.errors()] == [(DUPLICATE, "it repeats an earlier record")]


def test_the_summary_omits_the_drops_that_the_program_asked_for() -> None:
    assert describe_drops({DUPLICATE: 3, "unmatched": 2, "late": 1}) == "1 late (it came after its result was final)"
