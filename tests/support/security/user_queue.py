"""A share group and its topic, as one user of a secured broker sees them."""

from contextlib import ExitStack

from tests.support.wire import batches
from tests.support.wire.share_member import ShareMember, configure_group
from tests.support.wire.simple_requests import new_name, new_topic, produce, wait_for_topic

DEAD_LETTER_TOPIC = "errors.deadletterqueue.topic.name"


class UserQueue(ExitStack):
    """The group starts at the earliest offset. `topic` names an existing topic."""

    def __init__(self, site, user, topic=None):
        super().__init__()
        self.site = site
        self.user = user
        self.group = new_name()
        self.wire = self.connect()
        self.topic = wait_for_topic(self.wire, topic) if topic else new_topic(self.wire)
        configure_group(self.wire, self.group, {"share.auto.offset.reset": "earliest"})

    def connect(self, user=None):
        return self.enter_context(self.site.wire(user or self.user))

    def member(self, user=None):
        return ShareMember(self.connect(user), self.group, self.topic).join()

    def produce(self, *values):
        """One batch for each."""
        for value in values:
            result = produce(self.wire, self.topic, batches.build([value]))
            assert result.error_code == 0, result

    def add_dead_letter_topic(self, name=None):
        topic = new_topic(self.wire, name=name or f"dlq.{self.group}", errors_deadletterqueue_group_enable="true")
        settings = {DEAD_LETTER_TOPIC: topic.name, "errors.deadletterqueue.copy.record.enable": "true"}
        configure_group(self.wire, self.group, settings)
        return topic
