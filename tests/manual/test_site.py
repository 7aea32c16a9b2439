"""The site builds without warnings, and works in a browser without other hosts."""

import functools
import http.server
import os
import subprocess
import sys
import threading

import pytest

from tests.support.console.browser import PHONE, Chromium
from tools.manual.pages import ROOT

pytestmark = pytest.mark.external


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    folder = tmp_path_factory.mktemp("site")
    command = [sys.executable, "-m", "mkdocs", "build", "--strict", "--site-dir", folder]
    done = subprocess.run(
        command, cwd=ROOT, env=os.environ | {"NO_MKDOCS_2_WARNING": "1"}, capture_output=True, text=True
    )
    assert done.returncode == 0, done.stderr
    handler = functools.partial(http.server.SimpleHTTPRequestHandler, directory=folder)
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        thread = threading.Thread(target=server.serve_forever)
        thread.start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()
        thread.join()


@pytest.mark.prove
def test_the_search_finds_a_setting_and_pages_fit_a_phone(site):
    with Chromium() as chromium, chromium.tab() as tab:
        page = tab.page
        requested = []
        page.set_default_timeout(180_000)  # the browser builds the search index
        page.on("request", lambda request: requested.append(request.url))
        page.goto(f"{site}/?q=pk.mode")
        page.locator(".md-search-result__link[href*='sql']").first.wait_for()
        tab.wear(PHONE)
        for path in ("tutorials/logs", "reference/config"):
            page.goto(f"{site}/{path}/")
            assert page.evaluate("document.body.scrollWidth") <= PHONE.width
        assert [url for url in requested if not url.startswith(site)] == []


def test_the_copy_button_leaves_out_prompts_output_and_the_signs_of_an_edit(site):
    with Chromium() as chromium, chromium.tab() as tab:
        tab.context.grant_permissions(["clipboard-read"])

        def copied(path, language, text):
            tab.page.goto(f"{site}/{path}/")
            tab.page.locator(f".language-{language}", has_text=text).locator("button").click()
            return tab.page.evaluate("navigator.clipboard.readText()")

        assert copied("install", "console", "moldau version") == "moldau version"
        edit = copied("tutorials/totals", "diff", "real_orders")
        assert [line.split()[0] for line in edit.splitlines()] == ["real_orders", "placed"]
