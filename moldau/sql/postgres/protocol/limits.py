"""Defines the limits on the connections of the PostgreSQL port. The query service limits the queries."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class PortLimits:
    """The limits on the connections of PostgreSQL clients.

    Attributes:
        connections_max: How many clients can be logged in. The same number of clients can be logging in.
        user_connections_max: How many connections one user can have. A tenant's users count as one.
        login_timeout_s: How long a client may take for the TLS handshake and its login.
        message_bytes_max: The size of a client's largest message, such as a query.
        statements_max: How many prepared statements a connection can have. It can have as many cursors.
        session_bytes_max: The total size of a connection's prepared statements at which further ones are rejected.
            Its cursors have the same limit.
    """

    connections_max: int = 100
    user_connections_max: int = 50
    login_timeout_s: float = 10
    message_bytes_max: int = 1 << 20
    statements_max: int = 1000
    session_bytes_max: int = 16 << 20
