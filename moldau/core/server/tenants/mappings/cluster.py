"""Logins, and the APIs that concern the real cluster: rejected, or limited to the tenant's topics."""

from __future__ import annotations

from moldau.core.protocol.messages.api_versions import ApiVersionsRequest
from moldau.core.protocol.messages.describe_cluster import DescribeClusterRequest
from moldau.core.protocol.messages.sasl_authenticate import SaslAuthenticateRequest
from moldau.core.protocol.messages.sasl_handshake import SaslHandshakeRequest
from moldau.core.server.tenants.declarations import declare
from moldau.core.server.tenants.fields import PLAIN

declare(ApiVersionsRequest, plain="client_software_name client_software_version name")
declare(SaslHandshakeRequest, plain="mechanism mechanisms")
declare(SaslAuthenticateRequest, plain="auth_bytes", response={"error_message": PLAIN})
declare(DescribeClusterRequest, plain="host rack")
