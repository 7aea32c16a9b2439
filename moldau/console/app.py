"""The console's Starlette application: routing, cookies, forms, login and error pages. Page content is in `pages/`."""

from __future__ import annotations

import logging
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from threading import Event, Thread
from typing import Any
from urllib.parse import parse_qsl, quote, urlencode, urlsplit

from starlette.applications import Starlette
from starlette.concurrency import run_in_threadpool
from starlette.requests import Request
from starlette.responses import HTMLResponse, RedirectResponse, Response
from starlette.routing import Mount, Route
from starlette.staticfiles import StaticFiles
from starlette.types import Receive, Scope, Send

from moldau.client.errors import LoginFailed
from moldau.client.grouping import grouped
from moldau.client.net.user_logins import TOKEN, LoginTarget, first_accepted, subject_of
from moldau.console.auth.request_guard import RequestGuard
from moldau.console.auth.sessions import BrowserSession, ClusterLogin
from moldau.console.auth.single_sign_on import CALLBACK_PATH
from moldau.console.errors import PageError, describe_error
from moldau.console.monitoring.poller import confirm_until, poll_until, renew_until
from moldau.console.page import ConsolePage, PageContext, PageHandler
from moldau.console.site import Site
from moldau.core.base.errors import MoldauError

log = logging.getLogger("moldau.console")

FORM_MAX = 4 << 20  # the maximum size of a form; large, because it may contain a whole record
FIELDS_MAX = 2000
NEXT_MAX = 8192  # the length of the address to open after a login, which is stored for visitors who are not logged in
STATIC = Path(__file__).parent / "static"


def build(site: Site, pages: Sequence[ConsolePage]) -> RequestGuard:
    """Build the console's ASGI application from its pages."""
    routes = [
        Mount("/static", _Assets(directory=STATIC)),
        Route("/", partial(_start, site)),
        Route("/c/{cluster}", partial(_cluster, site, pages)),
        Route("/c/{cluster}/login", partial(_show_login, site)),
        Route("/c/{cluster}/login", partial(_log_in, site), methods=["POST"]),
        Route(CALLBACK_PATH, partial(_finish_sign_on, site)),
        Route("/c/{cluster}/logout", partial(_log_out, site), methods=["POST"]),
        *(
            Route(
                f"/c/{{cluster}}{route.path}",
                partial(_handle, site, pages, page, route.handler),
                methods=[route.method],
            )
            for page in pages
            for route in page.routes
        ),
        Route("/{rest:path}", partial(_missing, site)),
    ]

    @asynccontextmanager
    async def lifespan(_: Starlette) -> AsyncIterator[None]:
        stopped = Event()
        Thread(target=poll_until, args=(stopped, site), name="observing", daemon=True).start()
        Thread(target=confirm_until, args=(stopped, site), name="confirming", daemon=True).start()
        if site.sign_on:
            Thread(target=renew_until, args=(stopped, site), name="renewing", daemon=True).start()
        try:
            yield
        finally:
            stopped.set()
            site.close()

    return RequestGuard(
        _PathPrefix(Starlette(routes=routes, lifespan=lifespan), site.options.root), site.options.public
    )


class _PathPrefix:
    """Middleware that strips the console's path prefix from a request, if the reverse proxy has not done so."""

    def __init__(self, app: Starlette, root: str) -> None:
        self._app = app
        self._root = root

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Strip the console's path prefix from a request, if the reverse proxy has not done so."""
        if self._root and scope["type"] == "http":
            path = scope["path"]
            if path == self._root or path.startswith(f"{self._root}/"):
                scope = {**scope, "path": path[len(self._root) :] or "/"}
        await self._app(scope, receive, send)


class _Assets(StaticFiles):
    def file_response(self, *args: object, **kwargs: object) -> Response:
        response = super().file_response(*args, **kwargs)  # type: ignore[arg-type]
        response.headers["cache-control"] = "private, max-age=86400"
        return response


async def _start(site: Site, _: Request) -> Response:
    """Redirect to the first cluster."""
    return RedirectResponse(site.url("c", next(iter(site.targets))), 303)


async def _cluster(site: Site, pages: Sequence[ConsolePage], request: Request) -> Response:
    """Redirect to the first page of a cluster."""
    first = next(page for page in pages if page.title)
    return RedirectResponse(site.url("c", request.path_params["cluster"], *first.path.strip("/").split("/")), 303)


async def _missing(site: Site, _: Request) -> Response:
    return _error_page(site, 404, "There is no such page.")


async def _handle(
    site: Site, pages: Sequence[ConsolePage], page: ConsolePage, handler: PageHandler, request: Request
) -> Response:
    """Authenticate a request and call the page's handler."""
    existing = _session(site, request)
    session = existing or site.sessions.begin()
    before = session.id
    context: PageContext | None = None
    try:
        target = _target(site, request)
        if existing is None and request.headers.get("sec-fetch-site") == "cross-site":
            # The browser omits the SameSite=Strict cookie from a cross-site request. Return a page that repeats the
            # request from this site, so that the cookie is sent.
            return HTMLResponse(site.render("again.html"))
        form = await _form(request)
        if request.method == "POST" and not session.has_csrf(_csrf(request, form)):
            raise PageError("The form has expired or belongs to another session. Go back, reload and try again.", 403)
        login = await run_in_threadpool(_login, site, session, target)
        if login is None:
            return _to_login(site, target, request)
        await run_in_threadpool(lambda: login.tenant)  # cache the tenant now, because the error page needs it
        context = PageContext(
            site=site,
            pages=pages,
            session=session,
            login=login,
            params={key: value for key, value in request.path_params.items() if key != "cluster"},
            query=dict(request.query_params),
            form=dict(form),
            lists=grouped([*request.query_params.multi_items(), *form]),
            address=f"{site.options.root}{_request_path(request)}",
            section=page.path,
            is_part="hx-request" in request.headers,
        )
        response = await run_in_threadpool(handler, context)
    except Exception as error:  # noqa: BLE001 - every error becomes a page
        response = _failed(site, request, session, error, context)
    return _with_cookie(site, request, response, session, before if existing else "")


def _login(site: Site, session: BrowserSession, target: LoginTarget) -> ClusterLogin | None:
    """Return the session's login for a cluster, or None if the user must log in first."""
    if login := session.logins.get(target.name):
        site.sessions.renew(login)
        return session.logins.get(target.name)
    if target.mechanisms():
        return None
    if site.options.login_always:
        raise PageError(
            f"{target.name} has no SASL login, so the console shows it only on 127.0.0.1, not to other machines.", 403
        )
    return site.sessions.anonymous_login(target)


def _failed(
    site: Site, request: Request, session: BrowserSession, error: Exception, context: PageContext | None = None
) -> Response:
    """Return the response for an exception: an error page, or a redirect if the login is no longer valid."""
    known = describe_error(error)
    if known is None:
        log.exception("%s %s failed", request.method, quote(request.scope["path"]))
        known = 500, "This is a bug in moldau: see the console's log."
    status, message = known
    target = site.targets.get(request.path_params.get("cluster", ""))
    if status == 401 and target is not None and target.name in session.logins:
        site.sessions.log_out(session, target)  # the password was changed, or the token has expired
        session.notices.append(("bad", f"You were logged out: {message}"))
        return _to_login(site, target, request)
    if request.headers.get("hx-request"):
        # An htmx fragment cannot show an error. Ignore the error of an automatic refresh. For any other request, make
        # the browser load the whole page.
        is_refresh = "x-refresh" in request.headers
        return Response(
            status_code=204,
            headers={} if is_refresh else {"hx-redirect": f"{site.options.root}{_request_path(request)}"},
        )
    back = _referrer_path(site, request) if request.method == "POST" else ""
    return _error_page(site, status, message, target=target, back=back, context=context)


def _referrer_path(site: Site, request: Request) -> str:
    """Return the path of the console page that submitted the form, or an empty string."""
    parts = urlsplit(request.headers.get("referer", ""))
    path = f"{parts.path}?{parts.query}" if parts.query else parts.path
    return path if path.startswith(f"{site.options.root}/c/") else ""


def _error_page(site: Site, status: int, message: str, **more: Any) -> Response:
    """Render the error page. `more` holds optional template values: `target`, `back` and `context`."""
    return HTMLResponse(site.render("error.html", status=status, message=message, **more), status)


# -- logins


async def _show_login(site: Site, request: Request) -> Response:
    """Show the login form, or redirect a user who is logged in already."""
    if origin := _sign_on_origin(site, request):
        return _forward(site, f"{origin}{site.options.root}{_request_path(request)}")
    existing = _session(site, request)
    if existing is None and request.headers.get("sec-fetch-site") == "cross-site":
        return HTMLResponse(site.render("again.html"))  # the browser may have withheld the cookie of a login
    session = existing or site.sessions.begin()
    try:
        target = _target(site, request)
        then = request.query_params.get("next", "")
        if target.name in session.logins:
            return RedirectResponse(_safe_redirect(site, target, then), 303)
        response = await run_in_threadpool(_login_page, site, target, session, then, "", "")
    except Exception as error:  # noqa: BLE001 - every error becomes a page
        response = _failed(site, request, session, error)
    return _with_cookie(site, request, response, session, session.id if existing else "")


def _sign_on_origin(site: Site, request: Request) -> str:
    """Return the origin to which the browser must move before single sign-on, or "" if it may stay.

    The loopback address has several names, but the provider knows only one, and each name has its own cookies. With
    --url, the browser stays, because a proxy may have rewritten the request's host.
    """
    options = site.options
    if not site.sign_on or options.public or options.login_always:
        return ""
    if options.host.strip("[]").lower() in ("", request.url.hostname):
        return ""
    return f"http://{options.host}:{request.url.port or 80}"  # a tunnel may have another port than the listener


def _login_page(
    site: Site, target: LoginTarget, session: BrowserSession, then: str, user: str, problem: str
) -> Response:
    """Render the login form. `then` is the page to open after logging in."""
    mechanisms = target.mechanisms()
    notices = session.notices
    session.notices = []
    text = site.render(
        "login.html",
        notices=notices,
        target=target,
        session=session,
        then=then,
        user=user,
        problem=problem,
        passwords=any(mechanism != TOKEN for mechanism in mechanisms),
        tokens=TOKEN in mechanisms,
    )
    return HTMLResponse(text, 401 if problem else 200)


async def _log_in(site: Site, request: Request) -> Response:
    session = _session(site, request) or site.sessions.begin()
    try:
        target = _target(site, request)
        form = await _form(request)
        if not session.has_csrf(_csrf(request, form)):
            raise PageError("The login page has expired. Reload it and try again.", 403)
        response = await run_in_threadpool(_try_login, site, target, session, dict(form), _own_url(site, request))
    except Exception as error:  # noqa: BLE001 - every error becomes a page
        response = _failed(site, request, session, error)
    return _with_cookie(site, request, response, session, "")


def _try_login(
    site: Site, target: LoginTarget, session: BrowserSession, form: Mapping[str, str], own_url: str
) -> Response:
    """Test the form's credentials at the broker. Log in and redirect, or show the form again with the error.

    The form for single sign-on has no credentials, and leads to the identity provider.
    """
    user = form.get("user", "").strip()
    token = form.get("token", "").strip()
    then = form.get("next", "")[:NEXT_MAX]
    try:
        if site.sign_on and "sso" in form:
            return _forward(site, site.sign_on.begin(session, target, own_url + CALLBACK_PATH, then))
        if not token and not (user and form.get("password")):
            raise LoginFailed("a name and a password are needed" if target.mechanisms() != (TOKEN,) else "no token")
        ways = [target.with_token(token)] if token else target.with_password(user, form.get("password", ""))
        connection = first_accepted(ways)
    except MoldauError as error:
        return _login_page(site, target, session, then, user, f"Not logged in: {error}")
    site.sessions.log_in(session, target, connection, subject_of(token) if token else user)
    return RedirectResponse(_safe_redirect(site, target, then), 303)


async def _finish_sign_on(site: Site, request: Request) -> Response:
    """Handle the browser's return from the identity provider."""
    if site.sign_on is None:
        return await _missing(site, request)
    session = _session(site, request)
    query = dict(request.query_params)
    if session is None and "again" not in query:
        # The provider is another site, so the browser has omitted the SameSite=Strict cookie.
        return _forward(site, f"{site.options.root}{CALLBACK_PATH}?{urlencode({**query, 'again': 1})}")
    attempt = session.attempts.pop(query.get("state", ""), None) if session else None
    if session is None or attempt is None:
        problem = "This login was not started in this browser, or it has been used already."
        return _error_page(site, 400, f"{problem} Start again at {_own_url(site, request)}/.")
    try:
        await run_in_threadpool(site.sign_on.finish, session, attempt, query)
    except MoldauError as error:
        log.warning("single sign-on to %s failed: %r", attempt.target.name, str(error))
        session.notices.append(("bad", f"Not logged in: {error}"))
        return RedirectResponse(site.url("c", attempt.target.name, "login", next=attempt.then), 303)
    response = RedirectResponse(_safe_redirect(site, attempt.target, attempt.then), 303)
    return _with_cookie(site, request, response, session, "")


def _forward(site: Site, url: str) -> Response:
    return HTMLResponse(site.render("forward.html", url=url))


def _own_url(site: Site, request: Request) -> str:
    """Return the console's address in browsers. Without --url, RequestGuard admits only loopback host names."""
    options = site.options
    return f"{'https' if options.secure else 'http'}://{options.public or request.url.netloc}{options.root}"


async def _log_out(site: Site, request: Request) -> Response:
    session = _session(site, request)
    form = await _form(request)
    target = _target(site, request)
    if session is not None and session.has_csrf(_csrf(request, form)):
        login = session.logins.get(target.name)
        site.sessions.log_out(session, target)
        if login and login.renewal:
            return_url = f"{_own_url(site, request)}/"
            if url := await run_in_threadpool(login.renewal.end, return_url, site.options.logout_url_max):
                return _forward(site, url)
    return RedirectResponse(site.url("c", target.name, "login"), 303)


def _to_login(site: Site, target: LoginTarget, request: Request) -> Response:
    then = _request_path(request) if request.method == "GET" else ""
    address = site.url("c", target.name, "login", next=then)
    if request.headers.get("hx-request"):  # redirect the whole page, not the fragment
        return Response(status_code=204, headers={"hx-redirect": address})
    return RedirectResponse(address, 303)


def _request_path(request: Request) -> str:
    """Return the requested path and query, without the proxy's prefix."""
    path = quote(request.scope["path"], safe="/")
    return f"{path}?{request.url.query}" if request.url.query else path


def _safe_redirect(site: Site, target: LoginTarget, then: str) -> str:
    """Return the URL to open after a login. The URL is never on another site.

    The argument `then` is the requested URL. If it is not a console page, the cluster's start page is used instead.
    """
    parts = urlsplit(then)
    if then.startswith("/c/") and not parts.netloc and "\\" not in then:
        return f"{site.options.root}{then}"
    return site.url("c", target.name)


# -- cookies and forms


def _cookie_name(request: Request) -> str:
    """Return the name of the session cookie.

    Cookies are not scoped by port, so the name contains the port. Otherwise two consoles would log each other out.
    """
    port = request.url.port
    return f"moldau-console-{port}" if port else "moldau-console"


def _session(site: Site, request: Request) -> BrowserSession | None:
    # Automatic refreshes do not count as use, so an unattended session still expires.
    used = "x-refresh" not in request.headers
    return site.sessions.find(request.cookies.get(_cookie_name(request), ""), used=used)


def _with_cookie(site: Site, request: Request, response: Response, session: BrowserSession, known: str) -> Response:
    """Set the session cookie on a response, unless the browser already has it.

    `known` is the session id that the browser sent, or an empty string.
    """
    if session.id != known:
        response.set_cookie(
            _cookie_name(request),
            session.id,
            path=site.options.root or "/",
            secure=site.options.secure,
            httponly=True,
            samesite="strict",
        )
    return response


def _target(site: Site, request: Request) -> LoginTarget:
    name = request.path_params["cluster"]
    if name not in site.targets:
        raise PageError(f"There is no cluster named {name!r}.", 404)
    return site.targets[name]


async def _form(request: Request) -> list[tuple[str, str]]:
    """Return the fields of a POSTed form. Raise PageError if the form is too large or malformed."""
    if request.method != "POST":
        return []
    body = bytearray()
    async for chunk in request.stream():
        body += chunk
        if len(body) > FORM_MAX:
            raise PageError(f"The form is larger than {FORM_MAX >> 20} MiB.", 413)
    try:
        return parse_qsl(body.decode(), keep_blank_values=True, max_num_fields=FIELDS_MAX, errors="strict")
    except ValueError:
        raise PageError("The form data is invalid.") from None


def _csrf(request: Request, form: Sequence[tuple[str, str]]) -> str:
    return request.headers.get("x-csrf-token") or dict(form).get("csrf", "")
