"""A node that fails or is stopped while it registers does not go on starting."""

from __future__ import annotations

import asyncio
from unittest.mock import Mock

import pytest

from moldau.core.base.pending import Pending
from moldau.core.server.cluster.membership import ClusterMembership


def test_a_cancellation_is_not_lost_when_the_registration_completes_at_the_same_time() -> None:
    member = Mock(_is_id_proposed=False)
    member.lifecycle.registered = Pending()
    member._configs.cluster.registration_timeout_ms = 60_000

    async def interrupt() -> None:
        registering = asyncio.ensure_future(ClusterMembership.register_broker(member, Mock()))
        for _ in range(3):
            await asyncio.sleep(0)
        member.lifecycle.registered.complete(True)
        registering.cancel()
        with pytest.raises(asyncio.CancelledError):
            await registering

    asyncio.run(interrupt())
