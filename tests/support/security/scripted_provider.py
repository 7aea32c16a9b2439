"""An OpenID provider in the test's process. It sends wrong responses that a real provider cannot be made to send."""

from __future__ import annotations

import json
import secrets
import ssl
import time
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from threading import Thread
from typing import Any, Self
from urllib.parse import parse_qsl, urlsplit

from moldau.client.oidc.model import OidcSettings
from moldau.client.oidc.provider import IdentityProvider
from moldau.core.config.broker_config import STANDARD_AUTHORIZER
from tests.support.security.token_issuer import AUDIENCE, HOUR_S, claims, key_set, token

CLIENT_ID = "moldau"


def token_broker_settings(directory: Path, keys: bytes) -> dict[str, str]:
    """Return the settings of a broker that accepts tokens with tenants and groups. `alice` is its super user."""
    (directory / "keys.json").write_bytes(keys)
    return {
        "listeners": "SASL_PLAINTEXT://127.0.0.1:0",
        "sasl.enabled.mechanisms": "OAUTHBEARER",
        "sasl.oauthbearer.jwks.endpoint.url": (directory / "keys.json").as_uri(),
        "sasl.oauthbearer.expected.audience": AUDIENCE,
        "moldau.oauthbearer.tenant.claim.name": "tenant",
        "moldau.oauthbearer.tenant.claim.required": "false",
        "moldau.oauthbearer.groups.claim.name": "groups",
        "authorizer.class.name": STANDARD_AUTHORIZER,
        "super.users": "User:alice",
        "connection.failed.authentication.delay.ms": "0",
    }


class ScriptedProvider:
    """Logs everybody in as alice. A refresh token is valid once. Use it as a context manager.

    The dictionaries override parts of the responses. `errors` are the next responses of the token endpoint. `ahead_s`
    advances the clock of the provider and its clients.
    """

    def __init__(self, port: int = 0, tls: ssl.SSLContext | None = None) -> None:
        self.metadata: dict[str, Any] = {}
        self.id_claims: dict[str, Any] = {}
        self.access_claims: dict[str, Any] = {}
        self.token_response: dict[str, Any] = {}
        self.errors: list[str] = []
        self.outage_status = 0
        self.ahead_s = 0.0
        self.requests = 0
        self.grants: list[dict[str, str]] = []
        self.refresh_tokens: set[str] = set()
        provider = self

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                form = dict(parse_qsl(self.rfile.read(int(self.headers.get("Content-Length", 0))).decode()))
                document = provider._respond(self.path.rpartition("/")[2], form)
                body = json.dumps(document).encode()
                self.send_response(provider.outage_status or (400 if "error" in document else 200))
                self.send_header("Location", "/elsewhere")
                self.send_header("Content-Length", str(len(body)))
                self.end_headers()
                self.wfile.write(body)

            def do_POST(self) -> None:
                self.do_GET()

            def log_message(self, format: str, *args: object) -> None:
                """Log nothing."""

        self._server = HTTPServer(("127.0.0.1", port), Handler)
        if tls:
            self._server.socket = tls.wrap_socket(self._server.socket, server_side=True)
        self.issuer = f"{'https' if tls else 'http'}://127.0.0.1:{self._server.server_port}/realms/company"

    def __enter__(self) -> Self:
        Thread(target=self._server.serve_forever, args=(0.005,), daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self._server.shutdown()
        self._server.server_close()

    def now_s(self) -> float:
        return time.time() + self.ahead_s

    def client(self, **settings: Any) -> IdentityProvider:
        return IdentityProvider(OidcSettings(self.issuer, CLIENT_ID, **settings), self.now_s)

    def authorize(self, url: str) -> dict[str, str]:
        """Return the query with which a browser would come back from the authorization page. The code is the nonce."""
        query = dict(parse_qsl(urlsplit(url).query))
        return {"code": query["nonce"], "state": query["state"], "iss": self.issuer}

    def _respond(self, name: str, form: dict[str, str]) -> dict[str, Any]:
        self.requests += 1
        if self.outage_status:
            return {}
        match name:
            case "certs":
                return json.loads(key_set({"kty": "unknown"}))
            case "token":
                return self._tokens(form)
            case "revocation":
                self.refresh_tokens.discard(form["token"])
                return {}
            case "device_authorization":
                return {
                    "device_code": "device",
                    "user_code": "ABCD",
                    "verification_uri_complete": f"{self.issuer}/device?user_code=ABCD",
                    "expires_in": 60,
                    "interval": 0,
                }
        endpoints = ("authorization", "token", "revocation", "device_authorization", "end_session")
        return {
            "issuer": self.issuer,
            "jwks_uri": f"{self.issuer}/certs",
            "authorization_response_iss_parameter_supported": True,
            **{f"{endpoint}_endpoint": f"{self.issuer}/{endpoint}" for endpoint in endpoints},
            **self.metadata,
        }

    def _tokens(self, grant: dict[str, str]) -> dict[str, Any]:
        self.grants.append(grant)
        if self.errors:
            return {"error": self.errors.pop(0)}
        if "refresh_token" in grant:
            if grant["refresh_token"] not in self.refresh_tokens:
                return {"error": "invalid_grant"}
            self.refresh_tokens.remove(grant["refresh_token"])
        refresh_token = secrets.token_hex()
        self.refresh_tokens.add(refresh_token)
        common = {"now_s": int(self.now_s()), "iss": self.issuer, "jti": secrets.token_hex()}
        return {
            "access_token": token(claims(**common | self.access_claims)),
            "id_token": token(claims(**common | {"aud": CLIENT_ID, "nonce": grant.get("code")} | self.id_claims)),
            "refresh_token": refresh_token,
            "expires_in": HOUR_S,
            **self.token_response,
        }
