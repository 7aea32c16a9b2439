"""A cluster in use goes over from Apache Kafka to Moldau, and from Moldau to Apache Kafka, as docs/migration.md says.

Producers and a consumer group go on through all of it; in the end none of the old system's nodes is left.
"""

from __future__ import annotations

import io
import json
from contextlib import redirect_stdout
from pathlib import Path

import pytest
from confluent_kafka import Consumer, Producer

from moldau.cli.common.errors import Exit
from moldau.cli.main import run
from tests.support import requirements
from tests.support.brokers.cluster import CLUSTER_ID, SHARED_FEATURES
from tests.support.brokers.moldau_broker import MoldauBroker
from tests.support.brokers.ports import free_port
from tests.support.brokers.process import BrokerProcess
from tests.support.brokers.quorum_status import wait_for_voters
from tests.support.peer import ApacheKafka, run_tool
from tests.support.scale import only_in_prove
from tests.support.waiting import wait_until
from tests.support.wire.topic_admin import make_topic

pytestmark = pytest.mark.external

OLD = 1
NEW = (2, 3)
TOPIC = "orders"
EACH = 200


class Traffic:
    """Numbers that are produced and consumed by a group, a part at each step."""

    def __init__(self, bootstrap: str) -> None:
        self.sent = 0
        self.read: list[int] = []
        self._failed: list[object] = []
        self._producer = Producer({"bootstrap.servers": bootstrap, "acks": "all", "enable.idempotence": True})
        settings = {"bootstrap.servers": bootstrap, "group.id": "billing", "auto.offset.reset": "earliest"}
        self._consumer = Consumer(settings)
        self._consumer.subscribe([TOPIC])

    def go_on(self) -> None:
        """Some more records, by the clients that were there from the beginning."""
        for number in range(self.sent, self.sent + EACH):
            self._producer.produce(TOPIC, str(number).encode(), on_delivery=self._delivered)
        self.sent += EACH
        assert self._producer.flush(60) == 0
        assert self._failed == []
        while len(self.read) < self.sent:
            message = self._consumer.poll(60)
            assert message is not None, f"only {len(self.read)} of {self.sent} records came"
            assert message.error() is None, message.error()
            self.read.append(int(message.value() or b""))
        assert self.read == list(range(self.sent))
        self._consumer.commit(asynchronous=False)

    def close(self) -> None:
        self._consumer.close()

    def _delivered(self, error: object, _message: object) -> None:
        if error is not None:
            self._failed.append(error)


def moldau(*arguments: str) -> str:
    """What a command prints."""
    printed = io.StringIO()
    with redirect_stdout(printed):
        assert run([*arguments]) == Exit.OK
    return printed.getvalue()


class Nodes:
    """Node 1 is of the old system, 2 and 3 are of the new one; each is a broker and a controller."""

    def __init__(self, directory: Path, *, to_moldau: bool) -> None:
        self.ports = {id: free_port() for id in (OLD, *NEW)}
        controllers = ",".join(f"127.0.0.1:{port}" for port in self.ports.values())
        self.by_id: dict[int, BrokerProcess] = {}
        for id, port in self.ports.items():
            listener = f"CONTROLLER://127.0.0.1:{port}"
            node: BrokerProcess
            if (id == OLD) is to_moldau:
                kafka = node = ApacheKafka(directory / str(id))
                kafka.cluster_id = CLUSTER_ID
                # The old cluster has all of Kafka's features.
                kafka.quorum = ("--standalone",) if id == OLD else ("--no-initial-controllers",)
                kafka.features = {} if id == OLD else SHARED_FEATURES
                node.configs["listeners"] = f"PLAINTEXT://{node.bootstrap},{listener}"
                node.configs["advertised.listeners"] = f"PLAINTEXT://{node.bootstrap}"
            else:
                node = MoldauBroker(directory / str(id), {"moldau.cluster.id": CLUSTER_ID})
                node.more_listeners.append(listener)
            node.configs |= {
                "node.id": str(id),
                "process.roles": "broker,controller",
                "controller.listener.names": "CONTROLLER",
                "controller.quorum.bootstrap.servers": controllers if id in NEW else f"127.0.0.1:{port}",
                "offsets.topic.num.partitions": "3",
            }
            if id in NEW:
                node.configs["controller.quorum.auto.join.enable"] = "true"
            self.by_id[id] = node

    @property
    def bootstrap(self) -> str:
        return ",".join(node.bootstrap for node in self.by_id.values())

    def forget(self, id: int) -> None:
        """A node that was stopped: neither a controller nor a broker any more."""
        left = self.by_id[NEW[0]].bootstrap
        replicas = json.loads(moldau("cluster", "quorum", "-b", left, "--output", "json"))["replicas"]
        (directory,) = (each["directory_id"] for each in replicas if each["id"] == id)
        leave = ("remove-controller", "--controller-id", str(id), "--controller-directory-id", directory)
        run_tool("org.apache.kafka.tools.MetadataQuorumCommand", "--bootstrap-server", left, *leave)
        run_tool("org.apache.kafka.tools.ClusterTool", "unregister", "--bootstrap-server", left, "--id", str(id))


@pytest.mark.parametrize("to_moldau", [True, *only_in_prove(False)], ids=["to-moldau", "to-apache-kafka"])
def test_a_cluster_migrates_under_load(tmp_path: Path, to_moldau: bool) -> None:
    requirements.need_peer()
    nodes = Nodes(tmp_path, to_moldau=to_moldau)
    old = nodes.by_id[OLD]
    try:
        old.start()
        make_topic(old.bootstrap, TOPIC)
        traffic = Traffic(nodes.bootstrap)
        traffic.go_on()

        if to_moldau:
            features = [word for name in SHARED_FEATURES for word in ("--feature", f"{name}=0")]
            tool = "org.apache.kafka.tools.FeatureCommand"
            run_tool(tool, "--bootstrap-server", old.bootstrap, "downgrade", *features)
        for id in NEW:
            nodes.by_id[id].start()
        wait_for_voters(nodes.ports.values(), OLD, *NEW)
        traffic.go_on()

        plan = str(tmp_path / "plan.json")
        moldau("reassign", "plan", "-b", nodes.bootstrap, "--without", str(OLD), "--save", plan)
        moldau("reassign", "apply", "-b", nodes.bootstrap, plan, "--yes")
        traffic.go_on()

        def nothing_moves() -> bool:
            return moldau("reassign", "status", "-b", nodes.bootstrap, "--output", "json").strip() == "[]"

        wait_until(nothing_moves, "all partitions have moved")
        traffic.go_on()

        old.stop()
        nodes.forget(OLD)
        wait_for_voters([nodes.ports[id] for id in NEW], *NEW)
        traffic.go_on()
        traffic.close()
    finally:
        for node in nodes.by_id.values():
            node.kill()
