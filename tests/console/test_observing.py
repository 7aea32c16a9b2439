"""Pages look at clusters in the background; one that fails does not keep the others from it."""

from __future__ import annotations

from moldau.client.config import Connection
from moldau.console.logins import Login
from moldau.console.observing import Observing
from moldau.console.page import Page
from moldau.console.site import Options, Site
from moldau.console.targets import Target


def test_every_login_in_use_is_looked_at() -> None:
    seen: list[str] = []

    def fail(login: Login) -> None:
        raise OSError(login.target.name)

    pages = [Page("/a", "A", [], fail), Page("/b", "B", [], lambda login: seen.append(login.target.name))]
    target = Target("here", Connection.build("localhost:1", ""))
    site = Site([target], Options())
    observing = Observing(site, pages)
    observing.poll()
    site.sessions.anonymous_login(target)
    observing.poll()
    observing.stop()
    observing.poll()
    site.close()
    assert seen == ["here"]
