"""Stores whose topic came from the other kind of broker."""

from __future__ import annotations

import asyncio
from functools import partial
from pathlib import Path

import pytest

from moldau.core.base.errors import KafkaError
from moldau.eventstore import Conflict, Store
from moldau.eventstore.logs.topic_log import TopicLog
from tests.support import peer, requirements
from tests.support.apps import bank
from tests.support.apps.event_store_connections import connection_to
from tests.support.brokers.moldau_broker import MoldauBroker
from tests.support.security.limited_user import advised, team_in
from tests.support.workloads.transfer_writers import until_known


@pytest.mark.slow
def test_missing_rights_are_named(tmp_path: Path) -> None:
    """Moldau serves a topic without conditional append as Apache Kafka does."""
    with team_in(tmp_path) as team:
        team.create("bank")
        producer = team.admin.producer({})
        headers = [("moldau.version", b"1"), ("moldau.type", b"booked")]
        producer.produce("bank", b'{"type":"booked","amount":1}', "a", headers=headers)
        assert producer.flush(60) == 0
        team.allow("read,write,describe-configs on topic bank")

        async def case() -> None:
            async with Store("bank", bank.EVENTS, log=TopicLog(team.bob, "bank")) as store:
                assert await store.load(bank.BALANCE, "a") == (1, 1)
                with pytest.raises(KafkaError) as caught:
                    await store.append("a", [bank.Booked(1)], expected=1)
                rights = advised(caught.value)
                assert rights == ["write on transactional-id prefixed bank", "read,write,create on topic bank-turns"]
                team.allow(*rights)
                assert (await store.append("a", [bank.Booked(1)], expected=1)).version == 2

        asyncio.run(case())


@pytest.mark.external
@pytest.mark.timeout(600)
def test_open_stores_follow_a_data_directory_to_apache_kafka_and_back(tmp_path: Path) -> None:
    requirements.need_peer()
    configs = {"node.id": "1", "transaction.state.log.num.partitions": "3"}
    moldau = MoldauBroker(tmp_path, configs)
    kafka = peer.ApacheKafka(tmp_path, configs, port=moldau.port)
    done: list[str] = []

    async def work(stores: list[Store], stage: int) -> None:
        for number, store in enumerate(stores):
            done.append(f"{stage}-{number}")
            await until_known(partial(store.atomically, bank.Transfer(number, 3 - number, 1), id=done[-1]))
            with pytest.raises(Conflict):
                await store.append(bank.account(0), [bank.Booked(100)], expected=1)
        assert bank.problems([recorded async for recorded in stores[0].read_all()], 4, done, ()) == []

    async def case() -> None:
        first, second = (Store("bank", bank.EVENTS, log=TopicLog(connection_to(moldau.port), "bank", 3)) for _ in "ab")
        moldau.start()
        async with first, second:
            await bank.open_accounts(first, 4)
            await work([first, second], 0)
            for stage, (old, new) in enumerate([(moldau, kafka), (kafka, moldau)], 1):
                await asyncio.to_thread(old.stop)
                await asyncio.to_thread(new.start)
                await work([first, second], stage)

    try:
        asyncio.run(case())
    finally:
        moldau.stop()
        kafka.stop()
