"""Listing the most recently written streams."""

from __future__ import annotations

from random import Random

import pytest

from moldau.eventstore.logs.log import EncodedEvent
from moldau.eventstore.logs.recent_streams import recent_streams
from tests.support.apps.event_store_connections import Logs, Run


@pytest.mark.parametrize("backend", ["memory", "native"])
def test_the_latest_streams_are_found_within_the_bounds(run: Run) -> None:
    async def case(logs: Logs) -> None:
        log = logs()
        random = Random(1)
        await log.open()
        assert await recent_streams(log) == ([], False, False)
        versions: dict[str, int] = {}  # latest last
        for name in ["old", *(f"s{random.randrange(12)}" for _ in range(30)), "moldau.receipt.0:1:x:"]:
            version = versions.pop(name, 0)
            await log.append(name, [EncodedEvent("t", b"{}")] * 20, version, "")
            versions[name] = version + 20
        receipt, *newest = reversed(versions.items())

        async def listed(limit: int, **more: object) -> tuple[list[tuple[str, int]], bool, bool]:
            found = await recent_streams(log, limit, **more)  # type: ignore[arg-type]
            return [each[:2] for each in found.streams], found.has_more, found.scan_limited

        assert await listed(100) == (newest, False, False)
        assert await listed(3) == (newest[:3], True, False)
        assert await listed(1, receipts=True) == ([receipt], True, False)
        assert await listed(5, prefix="o") == ([("old", 20)], False, False)
        assert await listed(5, scan_offsets=25) == (newest[:1], False, True)
        assert await listed(5, prefix="o", scan_bytes=10) == ([], False, True)
        await log.close()

    run(case, partitions=1)
