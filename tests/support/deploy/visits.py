"""What a user does to see that a deployment works: sends a record, and opens a page."""

from __future__ import annotations

import re
from pathlib import Path

from tests.support.deploy.containers import PATIENCE_S, Container
from tests.support.waiting import wait_until

NO_SCHEMAS = "There are no schemas yet"  # the console says so only if the registry has responded


def write_record(client: Container, **environment: str) -> None:
    client.output("moldau", "topic", "create", "orders", **environment)
    client.output("moldau", "produce", "orders", text="first order\n", **environment)


def has_record(client: Container, **environment: str) -> bool:
    return "first order" in client.output("moldau", "consume", "orders", "--exit", **environment)


def wait_for_page(client: Container, url: str, text: str, *options: str) -> str:
    """Wait until a page contains `text` and has a status of success, and return it. `options` are curl's."""
    page = ""

    def is_shown() -> bool:
        nonlocal page
        page = client.get(url, "--location", *options)
        return text in page and page.endswith(("200", "201"))

    wait_until(is_shown, url, state=lambda: page, timeout_s=PATIENCE_S)
    return page


def console_page(client: Container, console: str, path: str, password: str, directory: Path) -> str:
    """Log in as `admin`, and return a page of the cluster, followed by its status."""
    cookies = str(directory / f"cookies-{path}")
    session = ["--location", "--cookie", cookies, "--cookie-jar", cookies]
    form = wait_for_page(client, console, "csrf", *session)
    match = re.search(r'action="(\S+)/login">\s*<input type="hidden" name="csrf" value="(\S+?)"', form)
    assert match, form
    cluster, csrf = match.groups()
    fields = f"csrf={csrf}&user=admin&password={password}&next={cluster}/{path}"
    return client.get(f"{console}{cluster}/login", *session, "-d", fields)
