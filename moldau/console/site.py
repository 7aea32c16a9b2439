"""The console as a whole: its clusters, pages, sessions and how templates are filled. One for the process.

Never here: HTTP (`app.py`).
"""

from __future__ import annotations

from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from typing import Any

import jinja2

from moldau import __version__
from moldau.console import filters
from moldau.console.logins import Sessions
from moldau.console.masking import Masking
from moldau.console.page import Page, address
from moldau.console.targets import Target

REFRESHERS = 4


@dataclass(frozen=True, slots=True)
class Options:
    """`root`: the path below which a reverse proxy shows the console. `public`: its HOST[:PORT] there."""

    root: str = ""
    public: str = ""
    secure: bool = False
    registry: str = ""
    connect: str = ""
    idle_s: float = 1800.0
    login_always: bool = False  # others than this machine can reach us: nobody gets in without a login
    masking: Masking = field(default_factory=Masking)
    shown_characters_max: int = 200_000  # of a key or a value on a record's page


class Site:
    """What all requests share."""

    def __init__(self, targets: Sequence[Target], pages: Sequence[Page], options: Options) -> None:
        self.targets = {target.name: target for target in targets}
        self.pages = tuple(pages)
        self.options = options
        self.executor = ThreadPoolExecutor(REFRESHERS, "refresh")
        self.sessions = Sessions(self.executor, options.idle_s)
        self._templates = jinja2.Environment(
            loader=jinja2.PackageLoader("moldau.console"),
            autoescape=True,
            undefined=jinja2.StrictUndefined,
            trim_blocks=True,
            lstrip_blocks=True,
            auto_reload=False,
        )
        self._templates.filters.update(filters.FILTERS)
        self._templates.globals.update(site=self, version=__version__)

    def url(self, *parts: str, **query: Any) -> str:
        """An address below the console's own."""
        return address(self.options.root, parts, query)

    def asset(self, path: str) -> str:
        """The address of a file in `static/`. A new release has new ones, so browsers may keep them."""
        return f"{self.options.root}/static/{path}?{__version__}"

    def render(self, template: str, **values: Any) -> str:
        """A template's text; names of others are escaped everywhere."""
        return self._templates.get_template(template).render(**{"context": None, **values})

    def close(self) -> None:
        """End all sessions."""
        self.sessions.close()
        self.executor.shutdown(wait=False, cancel_futures=True)
