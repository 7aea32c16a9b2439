"""Logs a browser in through an OpenID Connect provider. The tokens stay in the console's memory.

A login attempt is stored in the browser's session under its `state`. A callback therefore works only once, and only in
the browser that started the attempt.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping
from typing import TYPE_CHECKING

from moldau.client.errors import SignOnFailed
from moldau.client.net.user_logins import LoginTarget
from moldau.client.oidc.broker_login import accepted_connection, require_token_logins
from moldau.client.oidc.model import CodeRequest
from moldau.console.auth.sessions import BrowserSession, BrowserSessions, SignOnAttempt
from moldau.console.auth.token_renewal import TokenRenewal

if TYPE_CHECKING:
    from moldau.client.oidc.provider import IdentityProvider

CALLBACK_PATH = "/oidc/callback"
ATTEMPT_S = 900.0
ATTEMPTS_MAX = 8  # for each session, which may have several tabs
log = logging.getLogger("moldau.console")


class SingleSignOn:
    """The two steps of a login through the provider. Both block, and raise MoldauError if they fail."""

    def __init__(self, provider: IdentityProvider, sessions: BrowserSessions) -> None:
        self._provider = provider
        self._sessions = sessions

    def begin(self, session: BrowserSession, target: LoginTarget, callback_url: str, then: str) -> str:
        """Start a login attempt, and return the provider's page. `then` is the page to open after the login."""
        require_token_logins(target)
        request = CodeRequest(callback_url)
        session.attempts[request.state] = SignOnAttempt(request, target, then, self._provider.now_s() + ATTEMPT_S)
        for state in list(session.attempts)[:-ATTEMPTS_MAX]:
            session.attempts.pop(state, None)
        return self._provider.authorization_url(request)

    def finish(self, session: BrowserSession, attempt: SignOnAttempt, response: Mapping[str, str]) -> None:
        """Redeem the provider's response, and log the session in if the broker accepts the access token."""
        if self._provider.now_s() >= attempt.expires_s:
            raise SignOnFailed("the login took too long")
        tokens = self._provider.redeem(attempt.request, response)
        connection = accepted_connection(attempt.target, tokens.access_token)
        if not tokens.refresh_token:
            log.warning(
                "the login of %r ends when its access token expires; for refresh tokens, try --oidc-scope "
                "offline_access and --oidc-parameter prompt=consent",
                tokens.name,
            )
        self._sessions.log_in(session, attempt.target, connection, tokens.name, TokenRenewal(self._provider, tokens))
