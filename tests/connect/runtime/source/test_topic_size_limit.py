"""A topic with a small max.message.bytes gets every line of a file, the long ones in pieces."""

from __future__ import annotations

import json
import random

import pytest
from confluent_kafka import KafkaError, KafkaException

from moldau.client.admin.admin_client import Admin
from tests.support.apps.connect_rig import ConnectRig
from tests.support.waiting import wait_until


@pytest.mark.slow
@pytest.mark.parametrize("limit", ["topic", "hidden", "producer"])
def test_neither_a_long_line_nor_a_full_batch_stops_the_task(
    rig: ConnectRig, monkeypatch: pytest.MonkeyPatch, limit: str
) -> None:
    described = Admin.topic_configs

    def denied(cluster: Admin, topic: str) -> object:
        if topic != "small":
            return described(cluster, topic)
        raise KafkaException(KafkaError(KafkaError.TOPIC_AUTHORIZATION_FAILED))

    settings = {"connector.class": "FileStreamSource", "topic": "small"}
    if limit == "producer":
        settings["producer.override.max.request.size"] = "70000"
    else:
        Admin(rig.connection).create_topic("small", 1, 1, {"max.message.bytes": "70000"})
    if limit == "hidden":
        monkeypatch.setattr(Admin, "topic_configs", denied)
    rng = random.Random(1)
    lines = [rng.randbytes(size).hex() for size in (5, 100_000, *[100] * 1000)]
    rig.input.write_text("\n".join(lines) + "\n")
    with rig.worker() as worker:
        (task,) = worker.create(rig.source() | settings).tasks
        wait_until(lambda: task.records > len(lines))
    values = [json.loads(value) for value in rig.values("small")]
    assert (values[0], "".join(values[1:-1000]), values[-1000:]) == (lines[0], lines[1], lines[2:])
