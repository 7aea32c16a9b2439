"""The ids of a sink's topics. An offset means nothing in another topic of the same name."""

from __future__ import annotations

from moldau.client.consumer.topic_ids import TopicIdWatch
from moldau.core.base.errors import MoldauError


class SinkTopicRecreated(MoldauError):
    """A topic was deleted while a sink read it. The task's restart begins at the start of the new one."""


class SinkTopicIds(TopicIdWatch):
    """Stops a task whose topic was replaced."""

    def check(self) -> None:
        """Raises SinkTopicRecreated. Queries the cluster at most once a second."""
        if replaced := self.replaced():
            raise SinkTopicRecreated(f"the topic {replaced[0]} was deleted and created again")
