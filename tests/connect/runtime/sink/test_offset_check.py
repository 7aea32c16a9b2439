"""Only records from after a restore or a promotion get their leader epoch into a document's id and version."""

from types import SimpleNamespace

import pytest

from moldau.connect.runtime.sink.offset_check import history_epochs
from moldau.core.metadata.partitions.new_history import first_epoch
from moldau.core.metadata.quorum_recovery import EPOCH_STEP

START_OF_2026_MS = 1_767_225_600_000


@pytest.mark.parametrize(
    ("epoch", "is_listed"),
    [(None, False), (12_000, False), (4 * EPOCH_STEP, False), (first_epoch(0, START_OF_2026_MS), True)],
)
def test_elections_and_quorum_recoveries_change_no_document_id(epoch, is_listed):
    message = SimpleNamespace(topic=lambda: "t", partition=lambda: 0, offset=lambda: 5, leader_epoch=lambda: epoch)
    assert history_epochs([message]) == ({("t", 0, 5): epoch} if is_listed else {})
