"""The balancer page, and its findings on the overview."""

from __future__ import annotations

from pathlib import Path

import pytest

from moldau.console.pages import balancer
from moldau.core.placement.config import ENABLE
from tests.support.balancer_status import move, status
from tests.support.brokers.in_process import InProcessBroker
from tests.support.console.asgi_client import Web
from tests.support.tenants import PASSWORD, tenant_broker


def test_moves_are_shortened_and_problems_are_shown(web: Web, monkeypatch: pytest.MonkeyPatch) -> None:
    planned = [move(partition=index) for index in range(30)]
    shown = status(planned=planned, planned_count=300, problems=["<b>run</b> `moldau x`"])
    monkeypatch.setattr(balancer, "balancer_status", lambda _: shown)
    short, long = (web.get(f"/brokers/balancer{query}").text for query in ("", "?all=1"))
    assert "and 290 more" in short
    assert "and 270 more" in long
    assert "<b>run</b>" in short  # as text
    assert "counts as gone in 10 min" in short


def test_a_cluster_without_a_balancer_is_explained(web: Web, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(balancer, "balancer_status", lambda _: None)
    assert "This cluster has no balancer" in web.get("/brokers/balancer").text


@pytest.mark.slow
@pytest.mark.parametrize("is_on", [False, True])
def test_the_overview_asks_for_problems_only_while_the_balancer_is_on(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_on: bool
) -> None:
    monkeypatch.setattr(balancer, "balancer_status", lambda _: status(state="paused", problems=["no room"]))
    with InProcessBroker(tmp_path, {ENABLE: str(is_on)}) as broker, Web({"here": f"127.0.0.1:{broker.port}"}) as web:
        page = web.get("/overview").text
    assert [text in page for text in ("The balancer is paused", "No room.")] == [is_on] * 2


@pytest.mark.slow
def test_tenants_and_users_without_describe_get_an_explanation(tmp_path: Path) -> None:
    with tenant_broker(tmp_path, names=["red"]) as site, Web({"here": site.root}) as web:
        site.add_user("nobody")
        for user in ("red/admin", "nobody"):
            web.client.cookies.clear()
            web.post("/login", {"user": user, "password": PASSWORD})
            page = web.get("/brokers/balancer")
            assert (page.status, "Only operators with DESCRIBE" in page.text) == (200, True)
            assert web.get("/overview").status == 200
