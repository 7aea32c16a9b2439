"""Connectors: their state, what can be done with them, and their settings."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from moldau.client.connect_rest import ConnectClient
from moldau.console.pages.connectors import subscribed
from moldau.console.site import ConsoleOptions
from moldau.serialization.masks.rules import read
from tests.console.pages.conftest import Full
from tests.support.console.asgi_client import Web
from tests.support.waiting import wait_until


@pytest.mark.slow
def test_failed_connectors_come_first(full: Full) -> None:
    page = full.web.get("/connectors")
    assert page.text.index("broken") < page.text.index("reader")


def test_a_failed_task_shows_its_error_and_no_password(full: Full) -> None:
    page = full.web.get("/connectors/show?connector=broken")
    assert "cannot connect to PostgreSQL" in page.text
    assert "connection.password hidden" in page.text
    assert "do-not-show" not in page.source + full.web.get("/connectors/edit?connector=broken").source
    assert full.web.get("/connectors/show?connector=nobody").status == 404


@pytest.mark.slow
def test_a_connector_is_paused_and_resumed(full: Full) -> None:
    client = ConnectClient(full.around.connect)
    for action, state in (("pause", "PAUSED"), ("resume", "RUNNING"), ("restart", "RUNNING")):
        assert full.web.post("/connectors/act", {"connector": "reader", "action": action}).status == 200
        wait_until(lambda state=state: client.connector("reader").tasks[0].state == state)  # type: ignore[misc]
    assert (
        "Task 0 of reader"
        in full.web.post("/connectors/act", {"connector": "reader", "action": "task", "task": "0"}).text
    )
    assert full.web.post("/connectors/act", {"connector": "reader", "action": "explode"}).status == 400


@pytest.mark.slow
def test_a_stopped_connector_can_begin_anew(full: Full) -> None:
    def act(action: str) -> str:
        return full.web.post("/connectors/act", {"connector": "reader", "action": action}).text

    assert full.web.post("/connectors/act", {"connector": "reader", "action": "reset"}).status == 400
    assert "Reset offsets" in act("stop")
    assert "reader starts from the beginning when it is resumed." in act("reset")
    assert "was resumed" in act("resume")
    client = ConnectClient(full.around.connect)
    wait_until(lambda: any(task.state == "RUNNING" for task in client.connector("reader").tasks))


@pytest.mark.slow
def test_a_connector_is_created_from_the_form(full: Full) -> None:
    assert "FileStreamSource" in full.web.get("/connectors/edit").text
    form = full.web.get("/connectors/edit?class=FileStreamSource")
    assert 'name="set.file"' in form.source
    given = {"connector": "", "set.connector.class": "FileStreamSource", "set.name": "new", "set.topic": "lines"}
    refused = full.web.post("/connectors/edit", given)
    assert "Nothing was changed: 1 setting is invalid." in refused.text
    assert 'value="lines"' in refused.source
    made = full.web.post("/connectors/edit", {**given, "set.file": str(full.around.lines)})
    assert "new was saved." in made.text
    assert "was deleted" in full.web.post("/connectors/act", {"connector": "new", "action": "delete"}).text


def test_an_empty_password_field_keeps_the_password(full: Full) -> None:
    client = ConnectClient(full.around.connect)
    before = client.connector("broken").config
    form = {f"set.{name}": value for name, value in before.items() if name != "connection.password"}
    # Saving restarts the connector. Other tests need it failed, also in the cache of the shared console.
    with Web({"here": full.around.bootstrap}, ConsoleOptions(connect=full.around.connect)) as web:
        done = web.post("/connectors/edit", {"connector": "broken", **form, "set.connection.password": ""})
    wait_until(lambda: client.connector("broken").failed > 0)
    assert "broken was saved." in done.text
    assert client.connector("broken").config == before


@pytest.mark.slow
@pytest.mark.parametrize(("masked", "hidden"), [("orders", True), ("other", False)])
def test_errors_do_not_quote_masked_records(full: Full, tmp_path: Path, masked: str, hidden: bool) -> None:
    rules = tmp_path / "mask.toml"
    rules.write_text(f'[[mask]]\ntopics = ["{masked}"]\nvalue = ["email"]\n')
    with Web(
        {"here": full.around.bootstrap}, ConsoleOptions(connect=full.around.connect, masking=read(str(rules)))
    ) as web:
        page = web.get("/connectors/show?connector=broken").text
    assert ("cannot connect to PostgreSQL" in page) != hidden
    assert ("ConnectionError: the text is hidden" in page) == hidden


def test_a_sink_that_failed_before_its_first_commit_shows_its_lag(full: Full) -> None:
    wait_until(lambda: "State failed" in full.web.get("/connectors/show?connector=broken").text)
    assert re.search(r"Lag 3\s00\d", full.web.get("/connectors/show?connector=broken").text)


def test_a_sink_subscribes_by_name_or_by_pattern() -> None:
    topics = ["a", "ab", "b"]
    assert subscribed({"topics": "a, b, gone"}, topics) == ["a", "b"]
    assert subscribed({"topics.regex": "a.+"}, topics) == ["ab"]
    assert subscribed({"topics.regex": r"a\p{Lower}+"}, topics) == ["ab"]
    assert subscribed({"topics.regex": "("}, topics) == []
