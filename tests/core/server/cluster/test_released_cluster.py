"""The data directories of an earlier release's cluster are opened by today's code."""

from pathlib import Path

import confluent_kafka
import pytest

from tests.support.brokers.threaded_broker import ThreadedCluster
from tests.support.samples import KEEP_OFFSETS, unpack_sample
from tests.support.workloads.producer_load import committed_offsets, read_all

pytestmark = [pytest.mark.essential, pytest.mark.old_defaults]


def test_a_cluster_of_0_2_continues(tmp_path):
    """Three nodes of release 0.2 (e7dcdba1) wrote the sample, and were stopped one after the other.

    It holds six records in two partitions of `orders` with three replicas, and the offsets of the group `billing`. The
    ports in its metadata are below those of `free_port`, so they never lead to another test's broker.
    """
    unpack_sample(Path(__file__).with_name("cluster_e7dcdba1.tar.xz"), tmp_path)
    with ThreadedCluster(tmp_path, KEEP_OFFSETS) as cluster:
        for partition in range(2):
            cluster.wait_in_sync("orders", partition, replicas=3)
        producer = confluent_kafka.Producer({"bootstrap.servers": cluster.bootstrap, "enable.idempotence": True})
        producer.produce("orders", b"new", partition=0)
        assert producer.flush(60) == 0
        assert read_all(cluster.bootstrap, "orders", 2) == {
            0: [(0, b"order-0"), (1, b"order-2"), (2, b"order-4"), (3, b"new")],
            1: [(0, b"order-1"), (1, b"order-3"), (2, b"order-5")],
        }
        assert committed_offsets(cluster.bootstrap, "orders", "billing", 2) == {0: 2, 1: 1}
