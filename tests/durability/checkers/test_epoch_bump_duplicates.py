"""Two copies of a record are excused only if answers of Apache Kafka's nodes ended the epochs between them."""

from __future__ import annotations

import pytest

from tests.support.workloads.epoch_bump_duplicates import Copy, EndedEpoch, EpochLog, explains

KAFKAS = (2, 3)
SAID = (
    "[thrd:198.18.1.34:28817/2]: 198.18.1.34:28817/2: ProduceRequest for orders [1] with 50 message(s) failed due to "
    "skipped sequence numbers (PID{Id:2001,Epoch:0}, base seq 3680 > next seq 3630) caused by previous failed request "
    "(NOT_LEADER_FOR_PARTITION, actions Refresh,MsgNotPersisted, base seq 3630..3679): recovering and retrying"
)


def test_the_log_of_librdkafka_names_node_and_epoch() -> None:
    log = EpochLog()
    log.log(10, "%s [%s] %s", "ERRSEQ", "rdkafka#producer-4", SAID)
    log.log(10, "%s [%s] %s", "DRAIN", "rdkafka#producer-4", "[thrd:x:1/2]: All partitions drained, bumped epoch")
    assert log.ended == [EndedEpoch(2, 2001, 0)]


ENDED = [EndedEpoch(2, 7, 0), EndedEpoch(3, 7, 1), EndedEpoch(3, 7, 2), EndedEpoch(1, 7, 2), EndedEpoch(1, 7, 3)]


@pytest.mark.parametrize("copies", [[(7, 0), (7, 1)], [(7, 0), (7, 2)], [(7, 0), (7, 1), (7, 2)]])
def test_copies_in_later_epochs_are_excused(copies: list[tuple[int, int]]) -> None:
    assert explains(ENDED, KAFKAS, [Copy(*each) for each in copies])


@pytest.mark.parametrize(
    "copies",
    [[(7, 0), (7, 0)], [(7, 2), (7, 3)], [(7, 3), (7, 4)], [(7, 4), (7, 5)], [(8, 0), (8, 1)], [(7, 0), (8, 1)]],
    ids=["the same epoch", "another node too", "another node", "nobody's answer", "another producer", "two producers"],
)
def test_duplicates_without_an_epoch_bump_are_not_explained(copies: list[tuple[int, int]]) -> None:
    assert not explains(ENDED, KAFKAS, [Copy(*each) for each in copies])
