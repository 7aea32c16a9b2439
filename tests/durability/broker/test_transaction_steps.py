"""kill -9 after each step of a transaction: the next step goes on as if nothing had happened."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from moldau.core.protocol.messages.offset_fetch import (
    OffsetFetchRequest,
    OffsetFetchRequestGroup,
    OffsetFetchRequestTopics,
    OffsetFetchResponse,
)
from tests.support.brokers.broker_under_test import chosen
from tests.support.wire import batches
from tests.support.wire.connection import Wire
from tests.support.wire.simple_requests import fetch_one, new_topic
from tests.support.wire.transactional_producer import Producer, errors

GROUP = "readers"
SETTINGS = {"offsets.topic.num.partitions": "1", "transaction.state.log.num.partitions": "1"}


@pytest.mark.slow
@pytest.mark.parametrize("new", [False, True], ids=["TV1", "TV2"])
def test_a_broker_is_killed_after_every_step(tmp_path: Path, *, new: bool) -> None:
    with chosen(tmp_path, SETTINGS) as broker:
        with Wire(broker.host, broker.port) as wire:
            topic = new_topic(wire)
            me = Producer(wire.call, "pay")
            me.begin()
            me.group_ready(GROUP)
        produce, commit, end = (12, 5, 5) if new else (11, 3, 3)
        steps: list[Callable[[], Any]] = [
            lambda: me.produce(topic, b"a", version=produce).error_code,
            lambda: me.produce(topic, b"b", version=produce).error_code,
            lambda: errors(me.commit_offset(GROUP, topic.name, 7, version=commit))[0],
            lambda: me.end(version=end).error_code,
        ]
        if not new:
            steps.insert(0, lambda: errors(me.add(topic.name))[0])
            steps.insert(3, lambda: me.add_group(GROUP).error_code)
        for step in steps:
            broker.kill()
            broker.start()
            with Wire(broker.host, broker.port) as wire:
                me.call = me._quiet = wire.call
                me.ready()
                me.group_ready(GROUP)
                assert step() == 0
        broker.kill()
        broker.start()
        with Wire(broker.host, broker.port) as wire:
            me.call = me._quiet = wire.call
            me.at_rest()
            me.group_ready(GROUP)
            part = fetch_one(wire, topic, isolation_level=1)
            values = [record.value for record in batches.read(bytes(part.records or b""))]
            assert (values[:2], part.aborted_transactions) == ([b"a", b"b"], [])
            assert part.last_stable_offset == part.high_watermark == len(values) >= 3  # its marker may be there twice
            positions = [OffsetFetchRequestTopics(topic.name, partition_indexes=[0])]
            wanted = OffsetFetchRequestGroup(GROUP, topics=positions)
            answer = wire.call(OffsetFetchRequest(groups=[wanted], require_stable=True), OffsetFetchResponse, 9)
            assert answer.groups[0].topics[0].partitions[0].committed_offset == 7
