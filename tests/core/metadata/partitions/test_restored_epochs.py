"""A restored cluster raises its leader epochs exactly once."""

import pytest

from moldau.core.base.files import OsFiles
from moldau.core.metadata.image.metadata_image import MetadataImage
from moldau.core.metadata.partitions.new_history import CLOCK_EPOCH_MAX, HISTORY_GAP, ORIGIN_S
from moldau.core.metadata.partitions.restored_epochs import RestoredEpochs
from moldau.core.metadata.quorum_recovery import awaits_first_leader, recovered_image
from moldau.core.metadata.topics.topic_creation import NewTopic
from tests.support.metadata.images import replayed, with_topics

TAKEN_S = 1_800_000_000
NOW_MS = (TAKEN_S + 60) * 1000
BACKUP = with_topics(NewTopic("t", 2))


@pytest.fixture
def file(tmp_path):
    path = tmp_path / "moldau-new-history"
    path.write_text('{"taken_s":1800000000}')
    return path


def start(file, stored):
    return RestoredEpochs(OsFiles(), str(file), lambda: stored)


def test_a_start_after_a_crash_raises_the_remaining_partitions(file):
    first = start(file, BACKUP)
    records = first.records(BACKUP, NOW_MS)
    assert [record.leader_epoch for record in records] == [TAKEN_S + 60 - ORIGIN_S] * 2
    partly = replayed(BACKUP, records[:1])
    for image in (MetadataImage(), BACKUP, partly):
        first.on_image(image, image)
    second = start(file, partly)
    second.on_image(replayed(partly, second.records(partly, NOW_MS)), partly)
    assert not file.exists()


def test_a_controller_that_starts_late_does_not_raise_the_epochs_again(file):
    file.write_text(f'{{"taken_s":1,"metadata_offset":3,"epochs":{{"{BACKUP.topics_by_name["t"].id.hex()}":2}}}}')
    raised = replayed(BACKUP, start(file, BACKUP).records(BACKUP, NOW_MS))
    assert start(file, BACKUP).records(with_topics(NewTopic("new"), image=raised), NOW_MS) == []


def test_two_restores_differ_even_if_the_epochs_are_ahead_of_the_clock(file):
    ahead = with_topics(NewTopic("t", leader_epoch=10**9))
    epochs = [start(file, ahead).records(ahead, now_ms)[0].leader_epoch for now_ms in (0, NOW_MS, 10**15)]
    assert [epoch - HISTORY_GAP for epoch in epochs] == [10**9, 10**9 + 60, CLOCK_EPOCH_MAX]


def test_partitions_of_a_recovered_quorum_still_await_their_first_leader(file):
    recovered = recovered_image(BACKUP)
    raised = replayed(recovered, start(file, recovered).records(recovered, NOW_MS))
    assert all(map(awaits_first_leader, raised.topics_by_name["t"].partitions))
