"""A share group under kill -9 of workers, partition leaders and coordinators."""

import random
import threading
from contextlib import closing

import pytest
from confluent_kafka import Producer

from moldau.core.metadata.configs import dead_letters
from tests.support.brokers import share_cluster
from tests.support.brokers.cluster import Cluster, Nodes
from tests.support.brokers.moldau_broker import MoldauBroker
from tests.support.brokers.share_cluster import PATIENCE_S, ROLES, SETTINGS
from tests.support.scale import amount, proving
from tests.support.waiting import wait_until
from tests.support.wire.topic_admin import make_topic
from tests.support.workloads.producer_load import read_all
from tests.support.workloads.share_workers import ACCEPTED, ACCEPTING, CLIENT, REJECTED, TOPIC, History, Workers

LETTERS = "dlq.jobs"
PARTITIONS = 2
ROUNDS = amount("share_kills", test=4, prove=200)
PAUSE_S = 0.01 if proving() else 0.1  # between two batches of ten jobs
# A killed worker keeps its partitions until its session ends.
SHORT_SESSIONS = {"group.share.session.timeout.ms": "4000", "group.share.min.session.timeout.ms": "4000"}
GROUP_SETTINGS = {
    "share.auto.offset.reset": "earliest",
    dead_letters.TOPIC: LETTERS,
    "errors.deadletterqueue.copy.record.enable": "true",
}


class Jobs(threading.Thread):
    """Produces the numbers below `sent`, and stays at most 2000 ahead of `finished`."""

    def __init__(self, bootstrap):
        super().__init__()
        self.sent = self.finished = 0
        self._producer = Producer({"bootstrap.servers": bootstrap, "enable.idempotence": True, **CLIENT})
        self._closed = threading.Event()
        self.start()

    def run(self):
        while not self._closed.wait(PAUSE_S):
            for job in range(self.sent, min(self.sent + 10, self.finished + 2000)):
                self._producer.produce(TOPIC, b"%d" % job, partition=job % PARTITIONS)
                self.sent += 1
            self._producer.poll(0)
        self._producer.flush(PATIENCE_S)

    def close(self):
        self._closed.set()
        self.join()


def wait_for_progress(workers, jobs):
    """Wait until every partition has new confirmed acceptances and rejections."""
    before = {event: set(workers.history().jobs[event]) for event in (ACCEPTED, REJECTED)}

    def has_progressed():
        now = workers.history().jobs
        jobs.finished = max(now[ACCEPTED], default=0)
        return all(len({job % PARTITIONS for job in now[event] - old}) == PARTITIONS for event, old in before.items())

    wait_until(has_progressed, "the workers make progress", timeout_s=PATIENCE_S)


def check_all_jobs_finish(cluster, workers, jobs):
    wait_until(lambda: share_cluster.lags(cluster) == {0: 0, 1: 0}, "every record is finished", timeout_s=PATIENCE_S)
    history = workers.history()
    letters = {int(value) for _, value in read_all(cluster.bootstrap, LETTERS, 1)[0]}
    print(jobs.sent, "jobs,", len(letters), "dead letters,", len(history.jobs[ACCEPTED]), "confirmed acceptances")
    assert history.repeated == set()
    # An acceptance may be stored although a kill prevents its confirmation.
    assert history.jobs[ACCEPTING] | letters == set(range(jobs.sent))


def kill_nodes(cluster, number, workers, jobs):
    """Kill the node of one role. Later rounds also move the roles, and sometimes kill all nodes at once."""
    rng = random.Random(number)
    roles = (*ROLES, LETTERS)
    is_later = number >= len(roles)
    if is_later:
        share_cluster.move_leader(cluster, rng.choice(roles), rng.choice(list(cluster.nodes)))
        wait_for_progress(workers, jobs)
    victims = list(cluster.nodes.values()) if number % 7 == 6 else [cluster.leader(roles[number % len(roles)])]
    for node in victims:
        node.kill()
    if len(victims) == 1 and number % 3 == 0:  # otherwise it returns at once
        wait_for_progress(workers, jobs)
    for node in victims:
        node.launch()
    for node in victims:
        node.wait_ready()
    for place in (*((topic, 0) for topic in roles), (TOPIC, 1)):
        cluster.wait_in_sync(*place)


@pytest.mark.essential
def test_a_killed_worker_and_a_killed_broker_lose_no_record_and_no_confirmation(tmp_path):
    with MoldauBroker(tmp_path, SETTINGS | SHORT_SESSIONS) as broker:
        cluster = Nodes({1: broker})
        make_topic(broker.bootstrap, TOPIC, PARTITIONS)
        make_topic(broker.bootstrap, LETTERS, configs={dead_letters.ENABLE: "true"})
        share_cluster.configure(cluster, GROUP_SETTINGS)
        with closing(Workers(broker.bootstrap, tmp_path / "journal", 1)) as workers:
            with closing(Jobs(broker.bootstrap)) as jobs:
                wait_for_progress(workers, jobs)
                workers.replace_one()
                broker.kill()
                broker.start()
                wait_for_progress(workers, jobs)
            check_all_jobs_finish(cluster, workers, jobs)
    assert "Traceback" not in broker.log_tail(1_000_000)


@pytest.mark.prove  # the test above, on three nodes
@pytest.mark.timeout(300 + 60 * ROUNDS)
def test_every_record_is_accepted_or_a_dead_letter_and_a_confirmation_is_final(tmp_path):
    with Cluster(tmp_path, {**SETTINGS, **SHORT_SESSIONS, "min.insync.replicas": "2"}) as cluster:
        make_topic(cluster.bootstrap, TOPIC, PARTITIONS, replicas=[(1, 2, 3), (2, 3, 1)])
        # Its leader is another node for partition 0, and the same for partition 1.
        make_topic(cluster.bootstrap, LETTERS, configs={dead_letters.ENABLE: "true"}, replicas=[(2, 1, 3)])
        share_cluster.configure(cluster, GROUP_SETTINGS)
        with closing(
            Workers(cluster.bootstrap, tmp_path / "journal", amount("share_workers", test=2, prove=3))
        ) as workers:
            with closing(Jobs(cluster.bootstrap)) as jobs:
                for number in range(ROUNDS):
                    wait_for_progress(workers, jobs)
                    workers.replace_one()
                    kill_nodes(cluster, number, workers, jobs)
                wait_for_progress(workers, jobs)
            check_all_jobs_finish(cluster, workers, jobs)
    assert not [id for id, node in cluster.nodes.items() if "Traceback" in node.log_tail(1_000_000)]


def test_the_history_finds_a_delivery_after_a_confirmation():
    history = History()
    for line in ("polling a", "polling b", "delivered a 1 2", "accepted a 1 2", "delivered b 1", "polling b"):
        history.add(line)
    history.add("delivered b 2 3")
    assert history.repeated == {2}
