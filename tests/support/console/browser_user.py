"""Somebody who changes things in the console: by keyboard in a wide window, by clicks on a phone."""

from __future__ import annotations

from playwright.sync_api import Locator, Page, expect

from tests.support.console.browser import DESKTOP, Look, Tab


class Visitor:
    """`url`: the address of the cluster's pages."""

    def __init__(self, tab: Tab, look: Look, url: str) -> None:
        self.tab = tab
        self.page: Page = tab.page
        self.suffix = look.name
        self._url = url
        self._by_keyboard = look is DESKTOP

    def open(self, path: str) -> None:
        self.page.goto(f"{self._url}/{path}")

    def press(self, what: Locator) -> None:
        if self._by_keyboard:
            what.press("Enter")
        else:
            what.click()

    def act(self, button: str, confirm: str, done: str, *, within: str = "main", **fields: str) -> None:
        """Open a dialogue, fill it in by the names of its fields, confirm it, and read what was done."""
        self.press(self.page.locator(within).locator("summary", has_text=button).first)
        panel = self.page.locator("details.ask[open] form")
        if self._by_keyboard:
            expect(panel.locator(":focus")).to_have_count(1)
        self.fill(panel, **fields)
        self.press(panel.get_by_role("button", name=confirm, exact=True))
        self.sees(done)

    def fill(self, form: Locator, **fields: str) -> None:
        for name, value in fields.items():
            field = form.locator(f"[name='{name.replace('__', '-')}']:enabled")
            if field.evaluate("field => field.tagName") == "SELECT":
                field.select_option(value)
            else:
                field.fill(value)

    def sees(self, done: str) -> None:
        expect(self.page.locator(".notice.done")).to_contain_text(done)
