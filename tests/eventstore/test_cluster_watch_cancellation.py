"""The watch of the cluster ends with its reader."""

import asyncio
from unittest.mock import AsyncMock, Mock

import pytest

from moldau.eventstore import cluster_watch


@pytest.mark.parametrize("iterations", range(8))
def test_a_cancelled_watch_sends_no_further_request(iterations, monkeypatch):
    """The store closes right after the cancellation, and a request would open a connection that nobody closes."""
    monkeypatch.setattr(cluster_watch, "CHECK_EVERY_S", 0)
    log = Mock(partitions=1, end=AsyncMock())

    async def cancel():
        task = asyncio.create_task(cluster_watch.watch(log, "events", "reader", lambda _: None))
        for _ in range(iterations):
            await asyncio.sleep(0)
        task.cancel()
        log.end.reset_mock()
        await asyncio.wait([task])

    asyncio.run(cancel())
    log.end.assert_not_called()
