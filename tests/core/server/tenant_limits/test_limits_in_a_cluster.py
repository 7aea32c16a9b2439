"""A tenant's limits on three nodes, and as the Java client meets them."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from moldau.client.admin import tenants
from moldau.core.base.errors import ErrorCode
from moldau.core.protocol.messages.create_topics import CreatableTopic, CreateTopicsRequest, CreateTopicsResponse
from moldau.core.protocol.messages.delete_topics import DeleteTopicsRequest, DeleteTopicsResponse
from moldau.core.protocol.messages.produce import ProduceResponse
from tests.support import peer, requirements
from tests.support.brokers.cluster import Cluster
from tests.support.tenants import Site, tenant_broker, tenant_cluster
from tests.support.waiting import wait_until
from tests.support.wire import batches
from tests.support.wire.connection import Wire
from tests.support.wire.simple_requests import Place, Topic, new_topic, produce, produce_request

ADMIN = "red/admin"
SMALL = batches.build([b"v"])
LARGE = batches.build([bytes(400_000)])


def create(wire: Wire, name: str, partitions: int) -> int:
    request = CreateTopicsRequest([CreatableTopic(name, partitions, 3)], 30_000)
    return wire.call(request, CreateTopicsResponse, 7).topics[0].error_code


def can_log_in(site: Site, node: int) -> bool:
    try:
        site.wire(ADMIN, node).close()
    except PermissionError as error:
        return "max.connections=3" not in str(error) and pytest.fail(str(error))
    return True


@pytest.mark.slow
def test_limits_hold_across_three_nodes(tmp_path: Path) -> None:
    with tenant_cluster(tmp_path, {"moldau.tenant.usage.interval.ms": "100"}, ["red"]) as site:
        cluster = site.server
        assert isinstance(cluster, Cluster)
        limits = {"max.partitions": "4", "max.storage.bytes": "1000000", "max.connections": "3"}
        tenants.alter_tenant(site.root, "red", limits)
        with site.wire(ADMIN, 0) as one, site.wire(ADMIN, 1) as two, site.wire(ADMIN, 2) as three:
            wires = {1: one, 2: two, 3: three}
            wait_until(lambda: not can_log_in(site, 0), "a fourth connection is rejected")
            assert [create(one, "small", 3), create(two, "large", 1)] == [0, 0]
            assert [create(wire, "more", 1) for wire in wires.values()] == [ErrorCode.POLICY_VIOLATION] * 3
            cluster.wait_in_sync("red.large")
            filled = cluster.partition("red.large").leader_id
            places = {
                cluster.partition("red.small", index).leader_id: Place(Topic("small"), index) for index in range(3)
            }
            other, third = sorted(places.keys() - {filled})

            def writes(error: int) -> None:
                wait_until(lambda: produce(wires[other], places[other], SMALL).error_code == error, f"error {error}")

            # One copy would fit, and another broker leads it.
            wait_until(lambda: not produce(wires[filled], Topic("large"), LARGE).error_code, "it is stored")
            writes(ErrorCode.POLICY_VIOLATION)
            cluster.nodes[filled].kill()
            wait_until(lambda: can_log_in(site, other - 1), "the dead broker's connection is not counted")
            wait_until(lambda: cluster.partition("red.large").leader_id in (other, third), "another broker leads")
            writes(ErrorCode.POLICY_VIOLATION)
            deletion = DeleteTopicsRequest(topic_names=["large"], timeout_ms=30_000)
            assert not wires[other].call(deletion, DeleteTopicsResponse, 5).responses[0].error_code
            writes(0)

            at_other = site.root.with_settings({"bootstrap.servers": site.listeners[other - 1].bootstrap})
            tenants.alter_tenant(at_other, "red", {"max.produce.bytes.per.second": "10000"}, ["max.storage.bytes"])
            assert not produce(wires[third], places[third], LARGE, acks=1).error_code
            small = produce_request(places[other], SMALL, acks=1)  # alone, 20 a second stay within the limit
            wait_until(
                lambda: wires[other].call(small, ProduceResponse, 9).throttle_time_ms > 5000, "it is throttled too"
            )


@pytest.mark.external
def test_java_clients_give_up_with_a_reason(tmp_path: Path) -> None:
    requirements.need_peer()
    limits = {
        "partitions": {"max.partitions": "1"},
        "storage": {"max.storage.bytes": "0"},
        "groups": {"max.groups": "0"},
        "ids": {"max.producer.ids": "0"},
        "connections": {"max.connections": "0"},
    }
    with tenant_broker(tmp_path / "broker", {"offsets.topic.num.partitions": "1"}, list(limits)) as site:
        for name, settings in limits.items():
            with site.wire(f"{name}/admin") as wire:
                new_topic(wire, name="t")
            tenants.alter_tenant(site.root, name, settings)

        def tool(name: str, tenant: str, *arguments: str) -> dict[str, object]:
            login = site.properties(f"{tenant}/admin", tmp_path / tenant)
            common = ["--bootstrap-server", site.bootstrap, "--command-config", login]
            return {"arguments": [f"org.apache.kafka.tools.{name}", *common, *arguments], "until": ""}

        write = ("--topic", "t", "--num-records", "1", "--record-size", "1", "--throughput", "-1")
        read = ("ConsumerPerformance", "groups", "--topic", "t", "--num-records", "1", "--command-property")
        expected = [
            (tool("TopicCommand", "partitions", "--create", "--topic", "u"), "max.partitions=1"),
            (tool("TopicCommand", "connections", "--list"), "max.connections=0"),
            (tool("ProducerPerformance", "storage", *write), "max.storage.bytes=0"),
            (tool("ProducerPerformance", "ids", *write), "ClusterAuthorizationException"),
            (tool(*read, "group.protocol=classic"), "GroupMaxSizeReachedException"),
            (tool(*read, "group.protocol=consumer"), "max.groups=0"),
        ]
        printed = json.loads(
            peer.run_source("Tools.java", stdin=json.dumps([each for each, _ in expected]), timeout_s=120)
        )
    assert [(text, output) for (_, text), output in zip(expected, printed, strict=True) if text not in output] == []
