"""ASGI middleware that checks the host and origin of every request, and adds security headers to the response.

Pages of other websites can neither read from the console nor send changes to it, even with DNS rebinding.
"""

from __future__ import annotations

from urllib.parse import urlsplit

from starlette.responses import PlainTextResponse
from starlette.types import ASGIApp, Message, Receive, Scope, Send

_LOCAL = frozenset({"localhost", "127.0.0.1", "::1"})

# The content security policy allows only the console's own scripts, styles and URLs, and forbids framing.
POLICY = (
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; font-src 'self'; connect-src 'self'; "
    "form-action 'self'; base-uri 'none'; frame-ancestors 'none'"
)
HEADERS = (
    (b"content-security-policy", POLICY.encode()),
    (b"x-content-type-options", b"nosniff"),
    (b"x-frame-options", b"DENY"),
    (b"referrer-policy", b"same-origin"),
    (b"cross-origin-opener-policy", b"same-origin"),
    (b"cross-origin-resource-policy", b"same-origin"),
)
_NO_STORE = (b"cache-control", b"no-store")


class RequestGuard:
    """Middleware that rejects unknown hosts and cross-site requests, and adds security headers.

    `public` is the console's HOST[:PORT] as seen by browsers. It is needed only for a non-loopback address.
    """

    def __init__(self, app: ASGIApp, public: str = "") -> None:
        self._app = app
        self._public = public.lower()
        self._hosts = _LOCAL | {_name(public)} - {""}

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Reject unknown hosts and cross-site requests, and add security headers to each response."""
        if scope["type"] != "http":
            await self._app(scope, receive, send)
            return
        headers = {name.decode("latin-1"): value.decode("latin-1") for name, value in scope["headers"]}
        reason = self.rejection_reason(scope["method"], headers)
        app = PlainTextResponse(f"{reason}\n", 403) if reason else self._app

        async def send_guarded(message: Message) -> None:
            if message["type"] == "http.response.start":
                existing = list(message.get("headers", ()))
                if not any(name == b"cache-control" for name, _ in existing):
                    existing.append(_NO_STORE)
                message["headers"] = [*existing, *HEADERS]
            await send(message)

        await app(scope, receive, send_guarded)

    def rejection_reason(self, method: str, headers: dict[str, str]) -> str:
        """Return why a request must be rejected, or an empty string if it is allowed."""
        host = headers.get("host", "")
        name = _name(host)
        if name not in self._hosts:
            return f"The host name {name[:100]!r} is not allowed. Start the console with --url and its public address."
        origin = headers.get("origin")
        if origin is not None and urlsplit(origin).netloc.lower() not in {host.lower(), self._public} - {""}:
            return "A page of another site may not use this console."
        if method not in ("GET", "HEAD") and headers.get("sec-fetch-site", "same-origin") != "same-origin":
            return "A page of another site may not use this console."
        return ""


def _name(host: str) -> str:
    """Return the host name in HOST[:PORT], or an empty string if it is invalid."""
    try:
        return urlsplit(f"//{host}").hostname or ""
    except ValueError:
        return ""
