"""Pages look at clusters in the background; one that fails does not keep the others from it."""

from __future__ import annotations

from moldau.client.config import Connection
from moldau.console.auth.clusters import ConsoleCluster
from moldau.console.auth.sessions import ClusterLogin
from moldau.console.monitoring.poller import BackgroundPoller
from moldau.console.page import ConsolePage
from moldau.console.site import ConsoleOptions, Site


def test_the_poller_polls_every_login_in_use_despite_errors() -> None:
    seen: list[str] = []

    def fail(login: ClusterLogin) -> None:
        raise OSError(login.target.name)

    pages = [ConsolePage("/a", "A", [], fail), ConsolePage("/b", "B", [], lambda login: seen.append(login.target.name))]
    target = ConsoleCluster("here", Connection.build("localhost:1", ""))
    site = Site([target], ConsoleOptions())
    observing = BackgroundPoller(site, pages)
    observing.poll()
    site.sessions.anonymous_login(target)
    observing.poll()
    observing.stop()
    observing.poll()
    site.close()
    assert seen == ["here"]
