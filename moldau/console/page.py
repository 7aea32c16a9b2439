"""The interface of a page: its routes, its navigation entry, and the context that its handlers receive.

A page is a module of `moldau.console.pages` with a `PAGE`, whose `get` and `post` decorate its handlers. Handlers are
synchronous and may block. Each takes the request's context and returns a Response, usually `context.page(...)` or,
after a write, `context.done(...)`. The application turns their exceptions into error pages.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto
from functools import partial
from typing import Any, NamedTuple
from urllib.parse import urlencode

from starlette.responses import HTMLResponse, RedirectResponse, Response

from moldau.client.admin.tenancy import visible_tenants
from moldau.client.model import is_authorized
from moldau.client.pipeline.model import PipelineNode
from moldau.console.auth.sessions import BrowserSession, ClusterLogin
from moldau.console.monitoring.cluster_monitor import is_allowed_on_cluster, latest_snapshot
from moldau.console.site import ConsoleOptions, Site
from moldau.security.acl import AclOperation
from moldau.security.tenants.tenant import NAME_SEPARATOR

PROBLEMS = "problems"  # the key of `PageContext.problems` in a login's store
PageHandler = Callable[["PageContext"], Response]


class PageRoute(NamedTuple):
    """`path` is relative to the cluster: `/topics/{topic}` is served at `/c/CLUSTER/topics/{topic}`."""

    method: str
    path: str
    handler: PageHandler


class Audience(Enum):
    """Whose navigation has a page. Operators are the users without a tenant."""

    EVERYONE = auto()
    OPERATORS = auto()
    TENANTS = auto()


@dataclass(frozen=True, slots=True)
class ConsolePage:
    """`title` is the navigation entry that links to `path`; a page without a title has none.

    `needs` is the cluster operation that a user must be allowed in order to see the entry.
    """

    path: str
    title: str = ""
    needs: AclOperation | None = None
    audience: Audience = Audience.EVERYONE
    routes: list[PageRoute] = field(default_factory=list)

    def get(self, path: str) -> Callable[[PageHandler], PageHandler]:
        """Decorates the handler of a route that changes nothing."""
        return partial(self._add_route, "GET", path)

    def post(self, path: str) -> Callable[[PageHandler], PageHandler]:
        """Decorates the handler of a route that changes something. It is called only if the CSRF token is valid."""
        return partial(self._add_route, "POST", path)

    def _add_route(self, method: str, path: str, handler: PageHandler) -> PageHandler:
        self.routes.append(PageRoute(method, path, handler))
        return handler


@dataclass(frozen=True, slots=True)
class PageContext:
    """One request. `params` are the path parameters."""

    site: Site
    pages: Sequence[ConsolePage]
    session: BrowserSession
    login: ClusterLogin
    params: Mapping[str, str]
    query: Mapping[str, str]
    form: Mapping[str, str]
    lists: Mapping[str, Sequence[str]]  # all values of each form and query field
    address: str  # the URL that the browser requested
    section: str  # the path of the current page
    is_part: bool = False  # an htmx request, which uses only a fragment of the response

    @property
    def options(self) -> ConsoleOptions:
        """The site's options as they apply to this login."""
        return self.site.options_of(self.login)

    @property
    def problems(self) -> list[PipelineNode]:
        """The parts that were blocked or degraded in the login's last sample of the pipeline."""
        return list(self.login.store.get(PROBLEMS, ()))

    def service_option(self, kind: str, url: str = "URL") -> str:
        """The console's option that names a `connect`, `program` or `projection` for this user."""
        return f"--tenant-service {self.login.tenant}:{kind}={url}" if self.login.tenant else f"--{kind} {url}"

    def may(self, operation: AclOperation) -> bool:
        """Whether the user has this permission on the cluster."""
        return is_authorized(latest_snapshot(self.login).value.state.operations, operation)

    def may_change_cluster(self, operations: int, operation: AclOperation) -> bool:
        """For brokers and replicas, which a right on a tenant's virtual cluster does not cover."""
        return not self.login.tenant and is_authorized(operations, operation)

    def tenant_prefix(self, name: str) -> str:
        """The `red.` of a tenant's topic or group as an operator sees it; otherwise empty."""
        tenant, separator, _ = name.partition(NAME_SEPARATOR)
        if self.login.tenant or not separator:
            return ""
        tenants = self.login.cached_with_brokers("tenant names", lambda brokers: visible_tenants(brokers) or []).value
        return tenant + separator if tenant in tenants else ""

    @property
    def registry(self) -> str:
        """The URL of this cluster's schema registry; empty if there is none."""
        return self.site.options.registry or self.login.target.registry

    @property
    def navigation(self) -> list[ConsolePage]:
        others = Audience.OPERATORS if self.login.tenant else Audience.TENANTS
        return [
            page
            for page in self.pages
            if page.title
            and page.audience is not others
            and (page.needs is None or is_allowed_on_cluster(self.login, page.needs))
        ]

    def url(self, *parts: str, **query: Any) -> str:
        """The URL of a view of this cluster: `url("topics", name, tab="settings")`."""
        return self.site.url("c", self.login.target.name, *parts, **query)

    def with_query(self, **changed: Any) -> str:
        """This view's URL with changed query parameters; None removes one."""
        path = self.address.partition("?")[0]
        given = {name: value for name, value in {**self.query, **changed}.items() if value not in (None, "")}
        return f"{path}?{urlencode(given)}" if given else path

    def page(self, template: str, *, status: int = 200, age_s: float | None = None, **values: Any) -> Response:
        """A rendered template; `age_s` is shown as the age of its data."""
        notices: list[tuple[str, str]] = []
        if not self.is_part:  # otherwise an auto-refreshing table would consume them
            notices, self.session.notices = self.session.notices, []
        text = self.site.render(template, context=self, age_s=age_s, notices=notices, **values)
        return HTMLResponse(text, status)

    def done(self, message: str, to: str) -> Response:
        """After a write: drop the cache, and redirect to `to`, which shows the message."""
        self.login.forget()
        self.session.notices.append(("done", message))
        return RedirectResponse(to, 303)
