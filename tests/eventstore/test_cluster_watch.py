"""What projections and subscriptions log and report while the cluster is unavailable."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from moldau.client.errors import Unreachable
from moldau.client.pipeline.model import NodeState, PipelineError
from moldau.core.base.errors import ErrorCode, KafkaError
from moldau.eventstore import MemoryLog, Projection, Store, Subscription, cluster_watch
from moldau.eventstore.logs.topic_log import TopicLog
from moldau.eventstore.projections.projection_status import ProjectionStatus
from moldau.eventstore.subscriptions.status import SubscriptionStatus
from tests.support.apps.accounts import EVENTS, Deposited
from tests.support.apps.event_store_connections import connection_to
from tests.support.brokers.in_process import InProcessBroker
from tests.support.waiting import async_wait_until


class UnreachableLog(TopicLog):
    is_down = False

    async def end(self, partition: int) -> int:
        if self.is_down:
            raise Unreachable("connection refused")
        return await super().end(partition)


class ElectingLog(MemoryLog):
    """Every other request finds no leader."""

    requests = 0

    async def end(self, partition: int) -> int:
        self.requests += 1
        if self.requests % 2:
            raise KafkaError(ErrorCode.LEADER_NOT_AVAILABLE, "no leader")
        return await super().end(partition)


@pytest.fixture(autouse=True)
def quick_checks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cluster_watch, "CHECK_EVERY_S", 0.005)


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["view", "subscription"])
def test_an_outage_is_logged_and_reported_until_it_ends(
    kind: str, store_broker: InProcessBroker, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    topic = f"watched-{kind}"
    view = Projection("sums", [])
    mail = Subscription("sums")
    view.on(Deposited)(lambda _database, _recorded: None)
    mail.on(Deposited)(lambda _recorded: None)
    log = UnreachableLog(connection_to(store_broker.port), topic)
    status = ProjectionStatus("sums", topic, []) if kind == "view" else SubscriptionStatus("sums", topic)

    async def main() -> None:
        async with Store(topic, EVENTS, log=log) as store:
            if isinstance(status, ProjectionStatus):
                running = asyncio.create_task(view.run(store, f"sqlite:///{tmp_path}/view.db", status=status))
            else:
                running = asyncio.create_task(mail.run(store, status=status))
            await store.append("a", [Deposited(1)])
            await async_wait_until(lambda: status.report().events == 1)
            log.is_down = True
            await async_wait_until(
                lambda: any("the cluster is unreachable" in error.message for error in status.report().errors)
            )
            assert status.report().state is not NodeState.RUNNING
            assert f"{kind} sums: the cluster is unreachable" in caplog.text
            log.is_down = False
            await async_wait_until(lambda: status.report().state is NodeState.RUNNING and not status.report().errors)
            assert f"{kind} sums: the cluster responds again" in caplog.text
            assert not running.done()
            running.cancel()
            await asyncio.gather(running, return_exceptions=True)

    asyncio.run(main())


def test_a_leader_change_is_no_outage(caplog: pytest.LogCaptureFixture) -> None:
    log = ElectingLog()
    reports = list[PipelineError | None]()

    async def main() -> None:
        watching = asyncio.create_task(cluster_watch.watch(log, "t", "view sums", reports.append))
        await async_wait_until(lambda: log.requests > 2 * cluster_watch.TOLERATED_CHECKS)
        watching.cancel()

    asyncio.run(main())
    assert set(reports) == {None}
    assert "view sums" not in caplog.text
