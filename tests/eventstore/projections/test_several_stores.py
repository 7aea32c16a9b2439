"""A view has a checkpoint for each of its stores."""

from __future__ import annotations

import pytest
from sqlalchemy import Engine

from moldau.eventstore import MemoryLog, Store, StoreError
from moldau.eventstore.errors import ForeignPosition, ViewTimeout
from moldau.eventstore.projections.projection_status import ProjectionStatus
from tests.eventstore.projections.journal import (
    Numbered,
    Paid,
    Sent,
    in_loop,
    journal,
    projected,
    shop,
)


@in_loop
async def test_a_store_is_added_to_a_view(database: Engine) -> None:
    view = journal(Numbered)
    status = ProjectionStatus("journal", "post", [], ["shop"])
    async with shop(MemoryLog(2)) as first, Store("post", [Sent], log=MemoryLog(3)) as second:
        await first.append("a", [Paid(1)])
        await second.append("a", [Sent(2)])
        await projected(view, first, database)
        assert await projected(view, [second, first], database, status=status) == [1, 2]
        writes = [await first.append("a", [Paid(3)]), await second.append("a", [Sent(4)])]
        await status.measure_lag(second, first)
        assert (status.report().lag, status.report().is_lag_exact) == (2, True)
        for write in writes:
            with pytest.raises(ViewTimeout):
                await view.wait_for(write, database, timeout=0)
        for version, rebuild in (1, False), (1, True), (2, False):
            view = journal(Numbered, version=version)
            assert sorted(await projected(view, [first, second], database, rebuild=rebuild)) == [1, 2, 3, 4]
            for write in writes:
                await view.wait_for(write, database, timeout=0)
        with pytest.raises(ForeignPosition):
            await view.wait_for("0,0", database)
        with pytest.raises(StoreError, match="pass the store post"):
            await projected(view, first, database)
        assert await projected(journal(Numbered, version=3), second, database) == [2, 4]
        for stores in [], [first, first]:
            with pytest.raises(ValueError, match="each topic only once"):
                await projected(view, stores, database)
