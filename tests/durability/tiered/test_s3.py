"""Tiered storage with real clients and an S3 server: our fake, and in `make prove` MinIO with a broker process."""

import pytest

from tests.support.apps.fake_s3 import FakeS3
from tests.support.apps.s3_server import SECRET_KEY, S3Server, broker_settings, client_for
from tests.support.apps.web_server import Reply
from tests.support.brokers.moldau_broker import MoldauBroker
from tests.support.brokers.threaded_broker import ThreadedBroker
from tests.support.scale import prove_after_first
from tests.support.waiting import wait_until
from tests.support.wire.topic_admin import delete_topic, make_topic
from tests.support.workloads.tiered_topic import (
    EARLIEST_LOCAL,
    QUICK_STAMPS,
    TIERED,
    TieredTopic,
    tiered_settings,
)

pytestmark = pytest.mark.slow


class InterruptibleS3(FakeS3):
    """A fake with the interface of `S3Server`. Between `kill` and `start`, it responds with an error."""

    def __init__(self, _directory):
        super().__init__()
        self.client = client_for(self.url)

    def kill(self):
        self.respond = lambda _: Reply(503, b"<Error><Code>ServiceUnavailable</Code><Message>Off.</Message></Error>")

    def start(self):
        self.respond = self._respond


@pytest.mark.parametrize(
    ("server_class", "broker_class", "reason"),
    prove_after_first(
        [
            (InterruptibleS3, ThreadedBroker, "ServiceUnavailable"),
            (S3Server, MoldauBroker, "Connection refused"),
        ]
    ),
)
def test_records_outlast_an_outage_of_s3_and_are_deleted_with_their_topic(tmp_path, server_class, broker_class, reason):
    with (
        server_class(tmp_path / "s3") as server,
        broker_class(tmp_path / "node", tiered_settings(tmp_path) | broker_settings(server.url)) as broker,
    ):

        def keys():
            return [entry["path"] for page in server.client.list("moldau") for entry in page]

        make_topic(broker.bootstrap, "logs", configs=TIERED)
        topic = TieredTopic(broker.bootstrap)
        topic.write(range(300))
        topic.wait_remote(200)
        assert topic.read() == list(range(300))

        server.kill()
        topic.write(range(300, 600))
        wait_until(lambda: reason in broker.log_tail(200), "the outage is logged")
        assert topic.offset(EARLIEST_LOCAL) <= 300
        assert topic.read(300) == list(range(300, 600))

        server.start()
        topic.wait_remote(500)
        broker.kill()
        broker.configs |= QUICK_STAMPS | {"moldau.remote.delete.delay.ms": "1"}
        broker.start()  # with an empty cache
        assert topic.read() == list(range(600))
        assert any(key.endswith(".log") for key in keys())

        delete_topic(broker.bootstrap, "logs")
        wait_until(lambda: keys() == ["moldau/cluster.json"], "only the claim is left")
        assert SECRET_KEY not in broker.log_path.read_text()
