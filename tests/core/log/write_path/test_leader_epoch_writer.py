"""Epoch checkpoints that go their own way."""

from __future__ import annotations

import errno

import pytest

from moldau.core.log.config import PAGE_CACHE, LogConfig
from moldau.core.log.recovery.checkpoint_files import decode_epochs
from tests.support.log.log_rig import ROOT, LogRig, append

PATH = f"{ROOT}/orders-0/leader-epoch-checkpoint"


def test_a_page_cache_log_saves_its_epochs_when_they_begin() -> None:
    rig = LogRig()
    log = rig.log(config=LogConfig(durability=PAGE_CACHE))
    append(log, [b"v"], 1)
    append(log, [b"v"], 4)
    rig.turn()
    assert log.checkpoint.blockers == 1
    rig.chores.run()
    assert decode_epochs(rig.disk.read_file(PATH)) == [(1, 0), (4, 1)]
    assert (log.checkpoint.blockers, log.leader_epochs.saved) == (0, True)


def test_a_failed_epoch_save_is_retried_with_the_next_write(caplog: pytest.LogCaptureFixture) -> None:
    rig = LogRig()
    log = rig.log(config=LogConfig(durability=PAGE_CACHE))
    append(log, [b"v"], 1)
    rig.turn()
    rig.files.fail("rename", OSError(errno.EIO, "broken"))
    rig.settle()
    assert "could not be saved" in caplog.text
    assert not log.leader_epochs.saved
    append(log, [b"v"], 1)
    rig.settle()
    assert decode_epochs(rig.disk.read_file(PATH)) == [(1, 0)]
