"""An OAuth token endpoint on localhost."""

from __future__ import annotations

from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


class Provider:
    """An identity provider that answers everybody with `answer`."""

    def __init__(self) -> None:
        self.status = 200
        self.answer = b'{"access_token": "t.o.k", "expires_in": 3600}'
        self.asked: list[tuple[str, str]] = []
        provider = self

        class Endpoint(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                form = self.rfile.read(int(self.headers["Content-Length"])).decode()
                provider.asked.append((self.headers["Authorization"], form))
                self.send_response(provider.status)
                self.send_header("Location", "/elsewhere")
                self.send_header("Content-Type", "application/json")
                self.send_header("Content-Length", str(len(provider.answer)))
                self.end_headers()
                self.wfile.write(provider.answer)

            def log_message(self, format: str, *args: object) -> None:
                """Quiet."""

        self.server = ThreadingHTTPServer(("127.0.0.1", 0), Endpoint)

    def settings(self, **more: str) -> dict[str, str]:
        return {
            "sasl.mechanism": "OAUTHBEARER",
            "sasl.oauthbearer.method": "oidc",
            "sasl.oauthbearer.token.endpoint.url": f"http://127.0.0.1:{self.server.server_address[1]}/token",
            "sasl.oauthbearer.client.id": "alice",
            "sasl.oauthbearer.client.secret": "marked-secret",
            **{f"sasl.oauthbearer.{key}": text for key, text in more.items()},
        }
