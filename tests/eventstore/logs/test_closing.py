"""A log that is closed right after a cancelled call leaves nothing that could connect again."""

from __future__ import annotations

import asyncio

import pytest

from moldau.client.config import Connection
from moldau.eventstore.logs.log import EncodedEvent, StreamQuery
from moldau.eventstore.logs.topic_log import TopicLog
from tests.support.brokers.threaded_broker import ThreadedBroker


@pytest.mark.slow
def test_the_check_for_lost_records_ends_with_its_log(tmp_path):
    async def case(connection):
        for turns in range(6):
            log = TopicLog(connection, "shop")
            await log.open()
            await log.append("a", [EncodedEvent("paid", b"{}")], turns, str(turns))
            await log.read_streams([StreamQuery("a")])
            log._topic.close()  # an interruption, so that the next read checks the log first
            await log._topic.open()
            read = asyncio.create_task(log.read_streams([StreamQuery("a")]))
            for _ in range(turns):
                await asyncio.sleep(0)
            read.cancel()
            await log.close()
            await asyncio.gather(*asyncio.all_tasks() - {asyncio.current_task()}, return_exceptions=True)
            assert all(link.closed for link in log._topic._links.values()), turns

    with ThreadedBroker(tmp_path) as broker:
        asyncio.run(case(Connection.build(broker.bootstrap, "")))


@pytest.mark.slow
def test_a_cancelled_metadata_request_opens_no_connection_after_the_close(tmp_path):
    async def case(connection):
        for turns in range(6):
            log = TopicLog(connection, "shop")
            await log.open()
            log._topic.close()
            refresh = asyncio.create_task(log._topic.open())
            for _ in range(turns):
                await asyncio.sleep(0)
            refresh.cancel()
            await log.close()
            while others := asyncio.all_tasks() - {asyncio.current_task()}:
                await asyncio.wait(others)
            assert all(link.closed for link in log._topic._links.values()), turns

    with ThreadedBroker(tmp_path) as broker:
        asyncio.run(case(Connection.build(broker.bootstrap, "")))
