"""Runs the console with uvicorn: the listening socket, the startup messages and graceful shutdown."""

from __future__ import annotations

import logging
import sys
from collections.abc import Callable, Sequence
from dataclasses import replace

import uvicorn

from moldau.client.net.user_logins import TOKEN, LoginTarget
from moldau.console.app import build
from moldau.console.auth.single_sign_on import CALLBACK_PATH
from moldau.console.navigation import PAGES
from moldau.console.site import ConsoleOptions, Site
from moldau.core.base.errors import ConfigError, MoldauError
from moldau.core.base.memory import share_heap_between_threads
from moldau.worker.rest_server import listen

KEEP_ALIVE_S = 75  # must exceed a proxy's keep-alive, or the proxy could reuse a connection that is closing
SWITCH_S = 0.001  # a short GIL switch interval, so that background polling does not delay requests
SHUTDOWN_S = 3  # how long a shutdown waits for responses in progress

Say = Callable[[str], None]


def run(
    targets: Sequence[LoginTarget],
    host: str,
    port: int,
    options: ConsoleOptions,
    say: Say,
    ready: Callable[[], None] = lambda: None,
) -> None:
    """Serve the console until SIGTERM or Ctrl-C. Raise ConfigError if the address cannot be bound."""
    share_heap_between_threads()
    remarks = [remark for target in targets if (remark := startup_notice(target, options))]
    if options.provider:
        try:
            options.provider.endpoints.metadata  # noqa: B018 - fetching it reveals wrong settings before the first login
        except MoldauError as error:
            remarks.append(f"warning: {error}; the console will try again at each single sign-on")
    try:
        listening = listen(host, port)  # bind now, so that clients can connect as soon as "ready" is printed
    except OSError as error:
        raise ConfigError(f"the console cannot listen on {host}:{port}: {error.strerror or error}") from None
    shown = f"[{host}]" if ":" in host else host
    site = Site(targets, replace(options, host=shown))
    config = uvicorn.Config(
        build(site, PAGES),
        log_config=None,
        log_level=logging.WARNING,
        access_log=False,
        server_header=False,
        proxy_headers=False,
        timeout_graceful_shutdown=SHUTDOWN_S,
        timeout_keep_alive=KEEP_ALIVE_S,
        lifespan="on",
    )
    sys.setswitchinterval(SWITCH_S)
    for remark in remarks:
        say(remark)
    scheme = "https" if options.secure else "http"
    address = f"{scheme}://{options.public}" if options.public else f"http://{shown}:{listening.getsockname()[1]}"
    if options.provider:
        say(f"the redirect URI for single sign-on is {address}{options.root}{CALLBACK_PATH}")
    say(f"the console is ready: {address}{options.root}/ (Ctrl-C stops it)")
    ready()
    uvicorn.Server(config).run([listening])


def startup_notice(target: LoginTarget, options: ConsoleOptions) -> str:
    """Return the startup message about a cluster's authentication, or an empty string if there is none.

    Raise ConfigError if a cluster without authentication would be exposed to other machines.
    """
    try:
        mechanisms = target.mechanisms()
    except MoldauError as error:
        return f"{target.name}: {error}; the console will try again"
    if not mechanisms:
        if options.login_always:
            raise ConfigError(
                f"{target.name} has no SASL login, so anyone who reaches the console could change the cluster: "
                "listen on 127.0.0.1, or connect to a listener that requires SASL"
            )
        return ""
    if TOKEN not in mechanisms:
        return f"{target.name}: login by {', '.join(mechanisms)}; access tokens need OAUTHBEARER at the broker"
    return f"{target.name}: login by {', '.join(mechanisms)}"
