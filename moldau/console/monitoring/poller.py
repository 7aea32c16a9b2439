"""The background thread that polls clusters for every active login, by calling each page's `observe`."""

from __future__ import annotations

import logging
import threading
from collections.abc import Sequence

from moldau.console.page import ConsolePage
from moldau.console.site import Site

EVERY_S = 10.0

log = logging.getLogger("moldau.console")


class BackgroundPoller:
    """Runs from `start` to `stop`. Each round also closes expired sessions."""

    def __init__(self, site: Site, pages: Sequence[ConsolePage], every_s: float = EVERY_S) -> None:
        self._site = site
        self._pages = pages
        self._every_s = every_s
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._run, name="observing", daemon=True)

    def start(self) -> None:
        self._thread.start()

    def stop(self) -> None:
        """Stop before the next poll."""
        self._stopped.set()

    def _run(self) -> None:
        while not self._stopped.wait(self._every_s):
            self._site.sessions.expire_idle()
            self.poll()

    def poll(self) -> None:
        for login in self._site.sessions.logins():
            for page in self._pages:
                if page.observe is None or self._stopped.is_set() or login.ended.is_set():
                    continue
                try:
                    page.observe(login)
                except Exception as error:  # noqa: BLE001 - an unreachable cluster must not stop the thread
                    log.debug("%s cannot observe %s: %s", page.path, login.target.name, error)
