"""A stream program declares the origins of its topics, on Moldau and on Apache Kafka."""

from contextlib import closing

import pytest

from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.serialization.masks.resolver import ServerMasks
from moldau.serialization.masks.rules import HIDDEN, apply_rules, column_rules
from moldau.streams import App, col
from moldau.streams.runtime.worker import StreamWorker
from moldau.worker.shutdown import ShutdownFlag
from tests.support.stored_topics import Sent, Topics

pytestmark = [
    pytest.mark.slow,
    pytest.mark.parametrize("server", ["broker", pytest.param("apache_kafka", marks=pytest.mark.external)]),
]

ROW = {"contact": "ann@example.org", "city": "Brno"}
MASKED = {"contact": HIDDEN, "city": "Brno"}


class Job:
    def __init__(self, bootstrap):
        self.topics = Topics(bootstrap)
        self.connection = Connection.build(bootstrap, "", "", {})
        self.source = self.topics.new([Sent({"email": "ann@example.org", "city": "Brno"}, "a")])

    def run(self, output, contact="email", source="", name=""):
        app = App(name or f"app-{self.source}")
        stream = app.stream(source or self.source, value=dict)
        stream.select(contact=col(contact, str), city=col("city", str)).to(output)
        StreamWorker(app.plan(), self.connection, ShutdownFlag(), once=True).run()

    def shown(self, topic):
        with closing(ServerMasks(column_rules(self.source, "email"))) as masks:
            return apply_rules(masks.resolver(self.connection).mask(topic).value, {}, ROW)


@pytest.fixture
def job(request, server):
    return Job(request.getfixturevalue(server).bootstrap)


def test_a_mask_passes_two_programs_and_survives_an_edit_of_the_first(job):
    middle, last = job.topics.new(), job.topics.new()
    job.run(middle)
    job.run(last, "contact", middle, f"app-{middle}")
    job.run(middle, contact="city")
    assert (job.shown(middle), job.shown(last)) == (MASKED, MASKED)


def test_a_topic_that_is_chosen_per_record_is_declared(job):
    chosen, unused = job.topics.new(), job.topics.new()
    job.run(lambda _: chosen)
    assert (job.shown(chosen), job.shown(unused)) == (MASKED, ROW)


def test_an_output_that_its_first_record_creates_is_declared(job):
    job.run(f"{job.source}-new")
    assert Admin(job.connection).has_topic(f"{job.source}-new")
    assert job.shown(f"{job.source}-new") == MASKED
