"""When a broker with a full disk leaves its partitions to other replicas, and when it returns."""

from __future__ import annotations

import itertools

import pytest

from moldau.core.log.config import LogConfig
from moldau.core.metadata.image.metadata_image import NO_LEADER, MetadataImage, PartitionImage, TopicImage
from moldau.core.server.cluster.disk_full_fencing import STAGGER_MS, DiskFullFencing

ALL = (1, 2, 3)
LONG_MS = 10 * STAGGER_MS
_OFFSETS = itertools.count()


def replicated(leader: int, *isr: int, eligible: tuple[int, ...] = ()) -> PartitionImage:
    return PartitionImage(leader, 0, 0, ALL, isr, eligible=eligible)


ONLY_HERE = PartitionImage(leader=1, leader_epoch=0, partition_epoch=0, replicas=(1,), isr=(1,))


def image(**partitions: PartitionImage) -> MetadataImage:
    """A topic for each. The one called `roomy` is on another disk."""
    topics = [TopicImage(name, name.encode(), (each,)) for name, each in partitions.items()]
    return MetadataImage(offset=next(_OFFSETS), topics_by_id={topic.id: topic for topic in topics})


def broker(id: int = 1) -> DiskFullFencing:
    return DiskFullFencing(id, lambda _image, _topic: LogConfig(min_insync_replicas=2), lambda name, _: name != "roomy")


def wants(aside: DiskFullFencing, seen: MetadataImage) -> bool:
    aside.evaluate(seen, 1, 0)
    aside.evaluate(seen, 1, LONG_MS)
    return aside.wanted


@pytest.mark.parametrize(
    ("seen", "wanted"),
    [
        pytest.param(image(t=replicated(1, *ALL)), True, id="it leads"),
        pytest.param(image(t=replicated(2, *ALL)), True, id="it follows"),
        pytest.param(image(t=replicated(2, 2, 3)), False, id="nobody waits for it"),
        pytest.param(image(t=replicated(1, 1, 2)), False, id="too few would be left"),
        pytest.param(image(t=ONLY_HERE), False, id="no other replicas"),
        pytest.param(image(t=replicated(1, *ALL), u=ONLY_HERE), True, id="what only it has takes no records anyway"),
        pytest.param(image(t=replicated(1, *ALL), u=replicated(1, 1)), False, id="others have to copy from it"),
        pytest.param(image(roomy=replicated(1, *ALL)), False, id="only on another disk"),
        pytest.param(image(t=replicated(1, *ALL), roomy=replicated(1, *ALL)), True, id="on both disks"),
        pytest.param(image(t=replicated(1, *ALL), roomy=ONLY_HERE), False, id="it would stop what has room"),
    ],
)
def test_a_full_broker_asks_to_be_fenced_only_if_that_helps(seen: MetadataImage, *, wanted: bool) -> None:
    assert wants(broker(), seen) is wanted


def test_a_full_broker_stays_fenced_until_there_is_room() -> None:
    aside = broker()
    assert wants(aside, image(t=replicated(1, *ALL), u=ONLY_HERE))
    assert wants(aside, image(t=replicated(2, 2, 3), u=ONLY_HERE._replace(leader=NO_LEADER)))
    assert wants(aside, image(t=replicated(NO_LEADER, eligible=(2, 3))))  # it lacks records
    aside.reset()
    assert not aside.wanted


@pytest.mark.parametrize("orphan", [replicated(NO_LEADER, 1), replicated(NO_LEADER, eligible=(1,))])
def test_a_full_broker_returns_to_lead_a_partition_that_no_other_can(orphan: PartitionImage) -> None:
    aside = broker()
    assert wants(aside, image(t=replicated(1, *ALL)))
    assert not wants(aside, image(t=orphan))
    assert not wants(aside, image(t=replicated(1, 1), u=replicated(2, *ALL)))


def test_of_replicas_that_fill_together_enough_stay() -> None:
    brokers = [broker(id) for id in ALL]
    seen = image(t=replicated(1, *ALL))
    for each in brokers:
        each.evaluate(seen, 1, 0)
    assert [each.wanted for each in brokers] == [True, False, False]
    seen = image(t=replicated(2, 2, 3))
    assert [wants(each, seen) for each in brokers] == [True, False, False]
