"""The masks of a store's events apply to its auxiliary topics."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from moldau.eventstore import Decider, Snapshots, Store
from moldau.eventstore.logs.topic_log import TopicLog
from moldau.eventstore.subscriptions.parking import opened_sibling
from tests.support.apps.accounts import Opened
from tests.support.apps.event_store_connections import Logs, Run
from tests.support.security.followed_masks import mask_of
from tests.support.security.limited_user import team_in

OWNERS = Decider(str, lambda *_: [], lambda _, event: event.owner, snapshots=Snapshots("owner", str, every=1))


@pytest.mark.parametrize("backend", ["native", pytest.param("kafka", marks=pytest.mark.external)])
def test_snapshots_are_hidden_if_a_field_of_the_events_is_masked(run: Run) -> None:
    async def case(logs: Logs) -> None:
        log = logs()
        assert isinstance(log, TopicLog)
        async with Store("t", [Opened], log=log) as store:
            await store.append("a", [Opened("Ann")])
            await store.load(OWNERS, "a")
        topic = log._topic.name
        mask = mask_of(log.connection, f"{topic}-snapshots", "owner", topic)
        assert any(rule.whole for rule in mask.value)
        assert not mask_of(log.connection, f"{topic}-snapshots", "owner", "other")

    run(case)


@pytest.mark.slow
def test_a_reader_without_the_right_to_write_warns_once(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    async def open_parked(log: TopicLog) -> None:
        async with opened_sibling(log, "parked"):
            pass

    with team_in(tmp_path) as team:
        team.allow("read,create,describe-configs on topic prefixed shop")
        asyncio.run(TopicLog(team.bob, "shop").run(open_parked))
        assert caplog.text.count("cannot declare the origins") == 1
        team.allow("write on topic prefixed shop")
        asyncio.run(TopicLog(team.bob, "shop").run(open_parked))
        assert mask_of(team.admin, "shop-parked", "owner", "shop").value
