"""After `moldau restore`, readers find their lost records by leader epoch."""

import shutil
from contextlib import closing

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition

from moldau.cli.main import run
from moldau.client.config import Connection
from moldau.client.consumer.position_check import ReaderPosition, check_positions
from moldau.core.log.file_names import NEW_HISTORY_FILE
from moldau.core.protocol.mirrors import HISTORY_GAP
from tests.support.brokers.cluster import Cluster
from tests.support.brokers.moldau_broker import MoldauBroker
from tests.support.waiting import wait_until

pytestmark = pytest.mark.external


def write(broker, *values):
    producer = Producer({"bootstrap.servers": broker.bootstrap, "enable.idempotence": True})
    for value in values:
        producer.produce("t", value, partition=0)
    assert producer.flush(60) == 0


def read(consumer, count):
    records = []

    def has_all():
        if (record := consumer.poll(0.1)) is not None and not record.error():
            records.append(record)
        return len(records) == count

    wait_until(has_all, "the records are read")
    return records


class SeparateController(MoldauBroker):
    def command(self):
        command = super().command()
        position = command.index("--listener")
        return command[:position] + command[position + 2 :]


@pytest.mark.parametrize("has_separate_controller", [False, True])
def test_a_running_consumer_continues_where_the_backup_ends(tmp_path, has_separate_controller):
    cluster = Cluster(tmp_path, {"offsets.topic.num.partitions": "1"}, nodes=1)
    broker = first = cluster.nodes[1]
    if has_separate_controller:
        cluster.nodes[1] = SeparateController(tmp_path / "controller", {**first.configs, "process.roles": "controller"})
        cluster.nodes[1].more_listeners = first.more_listeners
        broker = MoldauBroker(tmp_path / "broker", {**first.configs, "process.roles": "broker", "node.id": "2"})
        cluster.nodes = {2: broker, **cluster.nodes}
    settings = {"bootstrap.servers": broker.bootstrap, "group.id": "g", "enable.auto.commit": False, "log_level": 0}
    with cluster, closing(Consumer({**settings, "reconnect.backoff.max.ms": 200})) as consumer:
        write(broker, b"kept")
        for id, node in cluster.nodes.items():
            assert run(["backup", str(tmp_path / f"backup-{id}"), "--data-dir", str(node.data_dir)]) == 0
        write(broker, b"lost", b"lost")
        consumer.assign([TopicPartition("t", 0, 0)])
        epoch = read(consumer, 3)[-1].leader_epoch()
        for id, node in cluster.nodes.items():
            node.kill()
            shutil.rmtree(node.data_dir)
            assert run(["restore", str(tmp_path / f"backup-{id}"), "--data-dir", str(node.data_dir)]) == 0
        cluster.start()
        write(broker, b"a", b"b", b"c")
        records = read(consumer, 3)
        assert [record.value() for record in records] == [b"a", b"b", b"c"]
        assert records[0].leader_epoch() >= epoch + HISTORY_GAP
        checks = check_positions(Connection(broker.bootstrap, {}), {("t", 0): ReaderPosition(3, epoch=epoch)})
        assert checks["t", 0].diverged_at == 1
        assert not any((node.data_dir / NEW_HISTORY_FILE).exists() for node in cluster.nodes.values())
