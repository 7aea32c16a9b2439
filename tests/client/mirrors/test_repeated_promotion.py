"""A promotion that is interrupted and run again has the same result as one that is not interrupted."""

from __future__ import annotations

from collections.abc import Mapping

import pytest

from moldau.client.mirrors.promotion import PromotionBlocked, promote
from moldau.client.mirrors.status import MirrorStatus, combine_reports
from moldau.core.protocol.mirrors import COPYING, MIRRORING, PROMOTED, SEALED, STOPPING, BrokerReport, PartitionReport


class InterruptedMirror:
    """A mirror of one partition. The request that stops it takes effect, but its response is lost."""

    def __init__(self, late_records: int = 0) -> None:
        self.settings = {"state": MIRRORING, "check": "", "complete.digest": ""}
        self.late_records = late_records
        self.failures: dict[int, str] = {}

    def status(self) -> MirrorStatus:
        settings = self.settings
        state, end = (COPYING, 5) if settings["state"] == MIRRORING else (SEALED, 5 + self.late_records)
        partition = PartitionReport(
            topic="t", partition=0, state=state, copied_offset=end, source_offset=end, check=settings["check"]
        )
        report = BrokerReport(
            state=settings["state"],
            topics={"t": 1},
            partitions=[partition],
            jobs=[],
            complete_digest=settings["complete.digest"],
        )
        return combine_reports([report], self.failures)

    def alter(self, settings: Mapping[str, str]) -> None:
        self.settings |= settings
        if settings.get("state") == STOPPING:
            raise ConnectionError

    def unique_text(self) -> str:
        return self.settings["check"] + "+"

    def wait(self, seconds: float, reasons: list[str]) -> None:
        if self.failures:
            raise TimeoutError(reasons)

    def cap_offsets(self, ends: Mapping[tuple[str, int], int]) -> None:
        assert self.settings["state"] == STOPPING


def stopped_mirror(*, late_records: int = 0, force: bool = False) -> InterruptedMirror:
    mirror = InterruptedMirror(late_records)
    with pytest.raises(ConnectionError):
        promote(mirror, force=force)
    return mirror


def test_a_complete_copy_is_promoted_without_force() -> None:
    mirror = stopped_mirror()
    promote(mirror, force=False)
    assert (mirror.settings["state"], mirror.settings.get("forced")) == (PROMOTED, None)


@pytest.mark.parametrize(("late_records", "force"), [(1, False), (0, True)])
def test_a_stop_that_may_have_lost_records_needs_force(late_records: int, force: bool) -> None:
    mirror = stopped_mirror(late_records=late_records, force=force)
    with pytest.raises(PromotionBlocked, match="records may be missing"):
        promote(mirror, force=False)
    promote(mirror, force=True)
    assert (mirror.settings["state"], mirror.settings["forced"]) == (PROMOTED, "true")


@pytest.mark.parametrize("state", [STOPPING, PROMOTED])
def test_a_broker_without_a_report_is_awaited(state: str) -> None:
    mirror = stopped_mirror()
    mirror.settings["state"] = state
    mirror.failures = {2: "timed out"}
    with pytest.raises(TimeoutError, match="broker 2 gave no report"):
        promote(mirror, force=True)
    assert mirror.settings["state"] == state
