"""The console in a real browser: every page about topics and every write, as people use them.

`moldau serve` starts it, and alice logs in with her SCRAM password.
"""

from __future__ import annotations

import json
import urllib.error
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest
from playwright.sync_api import Page, expect

from moldau.client.admin.users import set_password
from moldau.client.config import Connection
from moldau.console.forms.produce_form import send
from moldau.security.sasl.scram import ScramMechanism
from tests.support.brokers.moldau_broker import MoldauBroker
from tests.support.brokers.ports import free_port
from tests.support.console.browser import DESKTOP, PHONE, Chromium, Tab
from tests.support.console.browser_user import Visitor
from tests.support.security.sasl_listener import add_sasl
from tests.support.waiting import wait_until
from tests.support.wire.topic_admin import make_topic

pytestmark = pytest.mark.external

EVIL = "<img src=x onerror=alert(1)>"
PASSWORD = "correct horse"


class Served:
    """A broker with logins, an audit log and a console, and a topic with 300 records."""

    def __init__(self, directory: Path) -> None:
        self.audit = directory / "audit"
        port = free_port()
        configs = {"moldau.console.listener": f"127.0.0.1:{port}", "moldau.audit.dir": str(self.audit)}
        self.broker = MoldauBroker(directory / "broker", configs)
        self.place = add_sasl(self.broker)
        self.cluster = f"/c/127.0.0.1%3A{self.place.port}"
        self.url = f"http://127.0.0.1:{port}{self.cluster}"
        self.connection = Connection.build(self.broker.bootstrap, "")

    def answers(self) -> bool:
        try:
            with urllib.request.urlopen(f"{self.url}/login", timeout=5) as answer:
                return bool(answer.status == 200)
        except urllib.error.URLError:
            return False

    def fill(self) -> None:
        set_password(self.connection, "alice", PASSWORD, [ScramMechanism.SCRAM_SHA_512])
        make_topic(self.broker.bootstrap, "orders", 3)
        producer = self.connection.producer({})
        for number in range(300):
            value = json.dumps({"id": number, "status": "failed" if number % 100 == 7 else "paid", "note": EVIL})
            producer.produce("orders", value, f"k{number}", partition=number % 3, headers=[("region", "eu")])
        producer.flush(10)


@pytest.fixture(scope="module")
def served(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Served]:
    found = Served(tmp_path_factory.mktemp("served"))
    with found.broker:
        found.fill()
        wait_until(found.answers, "the console answers")
        yield found


@pytest.fixture(scope="module")
def cookies(served: Served, chromium: Chromium, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Of a session in which alice is logged in."""
    path = tmp_path_factory.mktemp("cookies") / "alice.json"
    with chromium.tab() as opened:
        log_in(opened.page, f"{served.url}/topics")
        expect(opened.page.get_by_role("button", name="Log out")).to_be_visible()
        opened.keep(path)
    return path


@pytest.fixture
def tab(chromium: Chromium, cookies: Path) -> Iterator[Tab]:
    """A window in which alice is logged in."""
    with chromium.tab(cookies=cookies) as opened:
        yield opened


def log_in(page: Page, address: str, password: str = PASSWORD) -> None:
    page.goto(address)
    page.get_by_label("Name").fill("alice")
    page.get_by_label("Password").fill(password)
    page.get_by_role("button", name="Log in", exact=True).click()


def test_a_login_leads_back_to_where_one_wanted_to_go(served: Served, chromium: Chromium) -> None:
    with chromium.tab() as tab:
        log_in(tab.page, f"{served.url}/topics?q=ord", "wrong")
        expect(tab.page.get_by_role("alert")).to_contain_text("Not logged in")
        tab.look_at()
        tab.errors.clear()  # the browser notes the status 401
        log_in(tab.page, f"{served.url}/topics?q=ord")
        expect(tab.page).to_have_url(f"{served.url}/topics?q=ord")
        expect(tab.page.get_by_text("alice")).to_be_visible()
        tab.page.get_by_role("button", name="Log out").click()
        expect(tab.page.get_by_label("Password")).to_be_visible()
        tab.page.goto(f"{served.url}/topics")
        expect(tab.page.get_by_label("Password")).to_be_visible()


@pytest.fixture(params=[DESKTOP, pytest.param(PHONE, marks=pytest.mark.prove)], ids=["keyboard", "phone"])
def user(served: Served, chromium: Chromium, cookies: Path, request: pytest.FixtureRequest) -> Iterator[Visitor]:
    with chromium.tab(request.param, cookies) as opened:
        yield Visitor(opened, request.param, served.url)


def test_a_topic_is_created_changed_and_deleted_from_the_browser(served: Served, user: Visitor) -> None:
    name = f"made-{user.suffix}"
    page = user.page
    user.open("topics")
    user.act("Create a topic", "Create", "was created", name=name, partitions="2", retention="7 d")
    user.act("Add partitions", "Add partitions", f"{name} has 3 partitions now.")
    user.press(page.get_by_role("link", name="Settings"))
    expect(page.get_by_label("retention.ms", exact=True)).to_have_value("604800000")
    page.get_by_label("cleanup.policy").fill("compact")
    user.press(page.get_by_role("button", name="Review the changes"))
    expect(page.get_by_role("row", name="cleanup.policy delete (default) compact")).to_be_visible()
    user.press(page.get_by_role("button", name="Save the changes"))
    expect(page.get_by_label("cleanup.policy")).to_have_value("compact")
    user.act("Delete topic", "Delete the topic", "was deleted", name=name)
    written = "".join(path.read_text() for path in served.audit.rglob("*") if path.is_file())
    assert "User:alice" in written
    assert f'"{name}"' in written


def test_topics_that_are_chosen_are_deleted_after_a_review(served: Served, user: Visitor) -> None:
    names = [f"old-{user.suffix}-{number}" for number in range(2)]
    page = user.page
    for name in names:
        make_topic(served.broker.bootstrap, name, 1)
    user.open(f"topics?q=old-{user.suffix}")
    expect(page.get_by_role("button", name="Delete topics")).to_be_hidden()
    for name in names:
        page.get_by_label(f"Choose {name}").press("Space")
    user.press(page.get_by_role("button", name="Delete topics"))
    expect(page.get_by_role("heading", level=1)).to_have_text("Delete 2 topics")
    user.tab.look_at()
    user.press(page.get_by_role("button", name="Delete the topics"))
    user.sees("2 topics were deleted.")


def test_records_are_written_resent_and_deleted(served: Served, user: Visitor) -> None:
    name = f"letters-{user.suffix}"
    page = user.page
    make_topic(served.broker.bootstrap, name, 1)
    user.open(f"topics/{name}/produce")
    form = page.locator("main form.panel").last
    user.fill(form, value_form="base64", value="?")
    user.press(form.get_by_role("button", name="Produce the record"))
    expect(page.get_by_role("alert")).to_contain_text("The value is not valid as base64")
    user.tab.errors.clear()  # the browser notes the status 400
    user.fill(form, key_form="text", key="k", value_form="text", value=EVIL, headers="h: 1")
    user.press(form.get_by_role("button", name="Produce the record"))
    user.sees("offset 0")
    expect(page.locator("#record")).to_contain_text(EVIL)
    user.act("Resend", "Resend the record", "offset 1", within="#record")
    user.press(page.get_by_role("link", name="Edit and resend"))
    expect(form.locator("[name=headers]")).to_have_value("h: 1")
    user.fill(form, value="edited")
    user.press(form.get_by_role("button", name="Produce the record"))
    expect(page.locator("#record")).to_contain_text("edited")
    user.act("Delete records", "Delete the records", f"2 records of {name} were deleted.", before="2")
    expect(page.get_by_role("row", name="0 1 1 2 3 1")).to_be_visible()


def test_topics_are_filtered_while_one_types(served: Served, tab: Tab) -> None:
    page = tab.page
    page.goto(f"{served.url}/topics")
    page.keyboard.press("/")
    page.keyboard.type("nothing like this")
    expect(page.get_by_text("No topic matches.")).to_be_visible()
    expect(page).to_have_url(f"{served.url}/topics?q=nothing+like+this")
    page.get_by_role("searchbox").fill("ord")
    expect(page.get_by_role("link", name="orders")).to_be_visible()
    page.get_by_role("link", name="Records").click()
    expect(page.get_by_role("columnheader", name="Records")).to_have_attribute("aria-sort", "descending")


def test_records_are_searched_and_opened(served: Served, tab: Tab) -> None:
    page = tab.page
    page.goto(f"{served.url}/topics/orders")
    expect(page.locator("tr.record")).to_have_count(50)
    page.get_by_role("button", name="Show more").press("Enter")
    expect(page.locator("tr.record")).to_have_count(100)
    page.get_by_label("Filter", exact=True).fill('value["status"] == "failed"')
    page.get_by_label("Filter", exact=True).press("Enter")
    expect(page.locator("tr.record")).to_have_count(3)
    expect(page.get_by_text("that is all")).to_be_visible()
    page.locator("tr.record").first.get_by_role("link").press("Enter")
    expect(page.locator("#record")).to_contain_text(EVIL)
    tab.look_at()
    page.locator("tr.record").first.get_by_role("link").press("Enter")
    expect(page.locator("#record")).to_have_count(0)


def test_an_export_is_a_file(served: Served, tab: Tab, tmp_path: Path) -> None:
    page = tab.page
    page.goto(f"{served.url}/topics/orders?from=oldest&q=k7")
    page.get_by_text("Export").click()
    tab.look_at()
    with page.expect_download() as download:
        page.get_by_role("button", name="CSV").click()
    download.value.save_as(tmp_path / "orders.csv")
    assert (tmp_path / "orders.csv").read_text().count(EVIL) == 11  # k7, k70 to k79


def test_live_records_come_and_a_stop_ends_them(served: Served, tab: Tab) -> None:
    page = tab.page
    page.goto(f"{served.url}/topics/orders?from=live")
    expect(page.get_by_role("status").first).to_contain_text("Live")
    send(served.connection, "orders", b"fresh", EVIL.encode(), [])
    expect(page.locator("tr.record")).to_contain_text("fresh")
    tab.look_at()
    page.get_by_role("button", name="Stop").click()
    expect(page.get_by_role("status").first).to_contain_text("stopped")
    page.get_by_role("button", name="Resume").click()
    expect(page.get_by_role("status").first).to_contain_text("Live")


_HIDE = """(hidden) => {
  Object.defineProperty(document, "hidden", { value: hidden, configurable: true });
  document.dispatchEvent(new Event("visibilitychange"));
}"""


def test_a_stream_pauses_while_hidden_and_ends_with_the_session(served: Served, chromium: Chromium) -> None:
    with chromium.tab() as tab:
        page = tab.page
        log_in(page, f"{served.url}/topics/orders?from=live")
        said = page.get_by_role("status").first
        expect(said).to_contain_text("Live")
        page.evaluate(_HIDE, True)
        expect(said).to_contain_text("paused while hidden")
        page.evaluate(_HIDE, False)
        expect(said).to_contain_text("Live")
        other = tab.context.new_page()
        other.goto(f"{served.url}/topics")
        other.get_by_role("button", name="Log out").click()
        expect(said).to_contain_text("the session has ended")


def test_the_dark_theme_persists_across_pages(served: Served, tab: Tab) -> None:
    tab.page.goto(f"{served.url}/topics")
    tab.page.get_by_role("button", name="Light or dark").click()
    tab.page.goto(f"{served.url}/topics")
    expect(tab.page.locator("html")).to_have_attribute("data-theme", "dark")


def test_copy_and_download_give_the_original_text(served: Served, tab: Tab, tmp_path: Path) -> None:
    text = '{"a":\r\n"b\u00a0\u200b"}'
    make_topic(served.broker.bootstrap, "copied")
    send(served.connection, "copied", None, text.encode(), [])
    page = tab.page
    page.context.grant_permissions(["clipboard-read", "clipboard-write"])
    page.goto(f"{served.url}/topics/copied/record?partition=0&offset=0")
    page.get_by_role("button", name="Copy").click()
    expect(page.get_by_role("button", name="Copied")).to_be_visible()
    assert page.evaluate("navigator.clipboard.readText()") == text
    with page.expect_download() as download:
        page.get_by_role("link", name="Download").click()
    download.value.save_as(tmp_path / "value")
    assert (tmp_path / "value").read_bytes() == text.encode()
