"""A topic and a share group on a broker in the test's process."""

from contextlib import ExitStack

from tests.support.brokers.in_process import InProcessBroker
from tests.support.wire import batches
from tests.support.wire.share_member import ShareMember, configure_group, progress
from tests.support.wire.simple_requests import Place, new_name, new_topic, produce

SETTINGS = {
    "offsets.topic.num.partitions": "1",
    "share.coordinator.state.topic.num.partitions": "1",
    "group.share.assignment.interval.ms": "0",
    "group.share.min.record.lock.duration.ms": "1000",
}


def share_broker(directory, settings=None, **options):
    return InProcessBroker(directory, SETTINGS | (settings or {}), **options)


class Queue(ExitStack):
    """The group starts at the earliest offset. With `before`, it continues that queue after a restart."""

    def __init__(self, broker, before=None):
        super().__init__()
        self.broker = broker
        self.wire = self.enter_context(broker.connect())
        self.topic, self.group = (before.topic, before.group) if before else (new_topic(self.wire), new_name())
        if before is None:
            self.configure({"share.auto.offset.reset": "earliest"})

    def configure(self, settings):
        configure_group(self.wire, self.group, settings)

    def produce(self, *batch_sizes, partition=0):
        for size in batch_sizes:
            batch = batches.build([b"job-%d" % number for number in range(size)])
            assert produce(self.wire, Place(self.topic, partition), batch).error_code == 0

    def member(self, partition=0):
        return ShareMember(self.enter_context(self.broker.connect()), self.group, self.topic, partition).join()

    def progress(self):
        """(start offset, lag) of partition 0."""
        return progress(self.wire, self.group).get((self.topic.name, 0))
