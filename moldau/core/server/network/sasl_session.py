"""A connection on a SASL listener: only ApiVersions and SASL are allowed until the client has authenticated.

Until then the connection uses a restricted dispatch table, called the gate. A login swaps the table, so authenticated
requests need no further check.
"""

from __future__ import annotations

import asyncio
import logging
from typing import TYPE_CHECKING

from moldau.core.base.errors import CorruptData
from moldau.core.base.options import KIB
from moldau.core.config.sasl_config import SaslSettings
from moldau.core.coordinators.pending_results import when_complete
from moldau.core.net.receive_buffers import SIZE
from moldau.core.protocol.api_spec import API_VERSIONS_KEY
from moldau.core.server.dispatch.api_registry import FETCH, ApiEndpoint, DispatchTable
from moldau.core.server.dispatch.logins.sasl_authenticator import SaslAuthenticator, SaslOutcome
from moldau.core.server.dispatch.outcomes import CloseConnection
from moldau.core.server.network.session import ClientSession
from moldau.security.errors import AuthenticationFailed, IllegalSaslState
from moldau.security.sasl.authenticator import SaslState

if TYPE_CHECKING:
    from moldau.core.server.network.connections import ConnectionManager

log = logging.getLogger("moldau.server")

# Room for a request header (client id and tags) on top of the largest SASL message.
HEADER_BYTES_MAX = 64 * KIB
SASL_HANDSHAKE_KEY = 17
SASL_AUTHENTICATE_KEY = 36
SHARE_FETCH_KEY = 78


class PreAuthDispatchTable(DispatchTable):
    """The dispatch table of a connection that is not authenticated."""

    __slots__ = ("_authentication", "_everybody")

    def __init__(self, everybody: DispatchTable, authentication: SaslAuthenticator) -> None:
        self._everybody = everybody
        self._authentication = authentication
        self.apis = everybody.apis
        self.ready = {}  # stays empty, so that every request goes through `resolve`

    def resolve(self, key: int, version: int) -> ApiEndpoint | None:
        """Return the API's endpoint, or None if the request is not allowed in the current SASL state."""
        state = self._authentication.dialogue.state
        if state is SaslState.FAILED:
            return None
        if key == API_VERSIONS_KEY:
            if not self.api_versions_allowed or not self.apis[key].supports(version):
                return None
            self._authentication.api_versions_requested = True
        elif key != (SASL_AUTHENTICATE_KEY if state is SaslState.TOKENS else SASL_HANDSHAKE_KEY):
            return None
        return self._everybody.ready.get(key << 16 | version) or self._everybody.resolve(key, version)

    @property
    def api_versions_allowed(self) -> bool:
        """Whether ApiVersions is allowed now. It is allowed once, before the handshake."""
        authentication = self._authentication
        return not authentication.api_versions_requested and authentication.dialogue.state is SaslState.HANDSHAKE


class SaslSession(ClientSession):
    """A client connection that must authenticate with SASL before it can send other requests."""

    __slots__ = ("_authentication", "_connected_ms", "_gate", "_settings")

    def __init__(self, connections: ConnectionManager, listener_name: str, settings: SaslSettings) -> None:
        super().__init__(connections, listener_name)
        self._settings = settings
        self._connected_ms = connections.services.clock.monotonic_ms()
        self._authentication: SaslAuthenticator | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        if not self._admitted:
            return
        gates = self._open_gate, self._shut_gate, self._session_expired
        self._authentication = SaslAuthenticator(self._ctx, self._settings, *gates)
        self._ctx.authentication = self._authentication
        self._gate = PreAuthDispatchTable(self._connections.table, self._authentication)
        self._shut_gate()

    def connection_lost(self, error: Exception | None) -> None:
        if self._authentication is not None:
            self._authentication.close()
        super().connection_lost(error)

    def timeout_reason(self, now_ms: int) -> str:
        """Return why the connection must be closed, or "" if it may stay open.

        A client that does not authenticate times out, so that it cannot hold a connection slot forever.
        """
        unknown = self._authentication is not None and not self._authentication.authenticated
        if unknown and now_ms - self._connected_ms > self._connections.services.config.frame_stall_timeout_ms:
            return "it did not authenticate in time"
        if self._authentication is not None and self._authentication.has_outdated_credential:
            return "it logged in with a credential that is not in the cluster's metadata"
        return super().timeout_reason(now_ms)

    def _open_gate(self) -> None:
        """Allow the authenticated client's requests, or close the connection if its principal is rejected."""
        try:
            self._use_principals_table()
        except PermissionError as error:
            self._hang_up(str(error))

    def _shut_gate(self) -> None:
        """Allow only the requests that are needed to authenticate."""
        self._table = self._gate

    def _session_expired(self) -> None:
        """Allow only SASL requests, because the client did not re-authenticate in time.

        As in Kafka, earlier requests still get their responses. The client may be waiting for one, such as a JoinGroup
        response, before it sends its SaslHandshake.

        A waiting Fetch or ShareFetch is the exception. It would deliver records without valid credentials, so the
        connection is closed. A client that re-authenticates in time is not affected, because its fetches end before the
        session expires.
        """
        self._shut_gate()
        if any(endpoint and endpoint.api.key in (FETCH, SHARE_FETCH_KEY) for _, _, endpoint in self._responses.queue):
            log.info("closing %s: its SASL session expired while a fetch was waiting", self.peer_host)
            self.close()

    def _dispatch(self, view: memoryview, start: int, end: int) -> None:
        """Handle one frame as a Kafka request, or as a bare SASL token after SaslHandshake v0."""
        authentication = self._authentication
        if authentication is not None and authentication.raw_tokens:
            self._raw_token(authentication, bytes(view[start:end]))
        else:
            super()._dispatch(view, start, end)

    def _reject_version(self, key: int, version: int, correlation: int, frame: tuple[memoryview, int, int]) -> None:
        """Reject a request that is not supported or not allowed yet.

        Only one ApiVersions request is allowed before the login, but a request of an unsupported version does not
        count.
        """
        gated = self._table is self._gate
        if gated and key == API_VERSIONS_KEY and not self._gate.api_versions_allowed:
            self._log_and_finish(CloseConnection("ApiVersions was repeated before authentication"))
            return
        super()._reject_version(key, version, correlation, frame)
        if gated and key == API_VERSIONS_KEY and self._authentication is not None:
            self._authentication.api_versions_requested = False

    def _rejection_reason(self, key: int, version: int) -> str:
        """Return the log message for a rejected request, with advice if the client has to authenticate."""
        api = self._connections.table.apis.get(key)
        if self._table is not self._gate or api is None or not api.supports(version):
            return super()._rejection_reason(key, version)
        if self._authentication is not None and self._authentication.authenticated:
            return f"{api.name} was sent after the SASL session expired, without re-authentication"
        return (
            f"{api.name} was sent before SASL authentication, which listener {self.listener_name} requires: the "
            "client needs security.protocol and sasl.mechanism"
        )

    def _reserve_memory(self) -> None:
        """Reserve memory for a partly received request, with a low limit for unauthenticated clients."""
        partial = self._unhandled.partial
        if partial is not None and self._table is self._gate:
            limit = self._settings.token_bytes_max + HEADER_BYTES_MAX
            if partial.filled > limit:
                raise CorruptData(f"a request of more than {limit} bytes was sent before authentication")
        super()._reserve_memory()

    def _raw_token(self, authentication: SaslAuthenticator, token: bytes) -> None:
        """Process a SASL message without a request header, as sent after SaslHandshake v0.

        This format has no error codes, so a failure closes the connection after a delay.
        """
        try:
            outcome = authentication.step(token)
        except IllegalSaslState as error:
            self._log_and_finish(CloseConnection(str(error)))
            return

        def answered(outcome: SaslOutcome) -> None:
            if isinstance(outcome, AuthenticationFailed):
                log.info("%s on %s failed to authenticate: %s", self.peer_host, self.listener_name, outcome)
                authentication.later(lambda: self._hang_up("authentication failed"))
            elif not self._closed:
                self._outbox.write(SIZE.pack(len(outcome[0])) + outcome[0])

        when_complete(outcome, answered)
