"""A broker with share groups, and a queue on it."""

import pytest

from tests.support.coordinators.share_queue import Queue, share_broker


@pytest.fixture(scope="module")
def queue_broker(tmp_path_factory):
    with share_broker(tmp_path_factory.mktemp("broker")) as broker:
        with Queue(broker) as first:
            first.member()  # creates the internal topics, so that no test depends on an earlier one
        yield broker


@pytest.fixture
def queue(queue_broker):
    with Queue(queue_broker) as made:
        yield made
    assert queue_broker.errors == []
