"""The replicas that a new topic gets in a simulated cluster of three nodes, with the defaults of 0.7."""

import pytest

from moldau.core.metadata.image.metadata_image import ResourceType
from moldau.core.metadata.topics.topic_creation import NewTopic
from tests.support.virtual_cluster.cluster_simulation import World

pytestmark = pytest.mark.slow


class UnconfiguredWorld(World):
    def settings(self, id):
        chosen = ("default.replication.factor", "min.insync.replicas")
        return (("defaults", "0.7"), *(item for item in super().settings(id) if item[0] not in chosen))


@pytest.mark.parametrize(("started", "minimum", "warnings"), [(3, "2", 0), (2, None, 1)])
def test_a_node_that_has_never_started_is_reported(caplog, started, minimum, warnings):
    world = UnconfiguredWorld(1)
    world.network.heal()
    machines = list(world.machines.values())[:started]
    for machine in machines:
        machine.start()
    world.wait("the start", lambda: all(machine.process.serving for machine in machines))
    active = next(machine for machine in machines if machine.broker.controller.writer.active)
    controller = active.broker.controller
    active.process.loop.call_soon(lambda: controller.create_topics([NewTopic("orders")]))
    world.wait("the topic", lambda: "orders" in controller.image.topics_by_name)
    assert len(controller.image.partition("orders", 0).replicas) == started
    assert controller.image.config(ResourceType.TOPIC, "orders").get("min.insync.replicas") == minimum
    assert caplog.text.count("node 3 has never started") == warnings
