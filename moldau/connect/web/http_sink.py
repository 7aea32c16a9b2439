"""The `HttpSink` connector, which sends batches of values to a URL, and its base class `UrlSink`.

Settings have the same names as in Confluent's HTTP sink, where that sink has them.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from http import HTTPStatus
from urllib.parse import quote

from moldau.client.net.http_client import BaseUrl
from moldau.connect.records import SinkRecord
from moldau.connect.runtime.tasks import ConnectorTaskFailed
from moldau.connect.settings import BadSettings, Secret, Setting
from moldau.connect.web.base import Invalid, Item, Limits, WebSink, is_web_page, json_line
from moldau.connect.web.endpoint import Endpoint, parse_url
from moldau.connect.web.settings import header_value, secret_text
from moldau.core.net.http_client import HttpResponse, basic_authorization

_URL = re.compile(r"(https?://[^/?#]+)([^#]*)", re.IGNORECASE)
_VARIABLE = re.compile(r"\$\{([^}]*)\}")
# Recognizes a real web page. The Content-Type is not enough, because many servers label a plain "ok" as HTML.
_DOCUMENT = re.compile(rb"<(?:!doctype\s+html|html|form)\b", re.IGNORECASE)
_PASSWORD_INPUT = re.compile(rb"""\btype\s*=\s*["']?password\b""", re.IGNORECASE)
_CONTENT_TYPES = {"json": "application/json", "ndjson": "application/x-ndjson", "string": "text/plain; charset=utf-8"}


class UrlSink(WebSink):
    """A sink with one URL, which may have a query."""

    user = Setting(
        "connection.user",
        str,
        None,
        doc="The user for basic authentication. The user and password may also be in the URL.",
    )
    password = Setting("connection.password", Secret, None, doc="The user's password.")
    token = Setting("bearer.token", Secret, None, doc="A token for the header Authorization.")
    batch_size = Setting("batch.max.size", int, 500, least=1, doc="The most records in a request.")
    batch_bytes = Setting(
        "batch.max.bytes",
        int,
        1 << 20,
        least=1,
        doc="The most bytes of records in a request, before compression. A larger record is sent alone.",
    )
    compression = Setting("compression.type", str, "none", allowed=["none", "gzip"], doc="How to compress requests.")
    connect_ms = Setting("http.connect.timeout.ms", int, 10_000, least=1, doc="How long to wait for a connection.")
    request_ms = Setting(
        "http.request.timeout.ms", int, 30_000, least=1, doc="How long to wait for each part of a response."
    )
    nulls = Setting(
        "behavior.on.null.values",
        str,
        "ignore",
        allowed=["ignore", "fail"],
        doc="A tombstone is skipped and counted as `ignored_tombstones`. With `fail`, it is a bad record.",
    )

    server: BaseUrl
    target: str  # the path and query

    def use_url(self, url: str, setting: str) -> None:
        """Set `server` and `target` from the URL. Raise BadSettings if the URL or the credentials are invalid."""
        match = _URL.fullmatch(url.strip())
        if match is None or "$" in match[1].rpartition("@")[2]:
            raise BadSettings({setting: "it is not http://HOST[:PORT][/PATH] or https://HOST[:PORT][/PATH]"})
        self.server = parse_url(match[1], setting)
        self.target = quote(match[2] if match[2].startswith("/") else f"/{match[2]}", "/?&=%:@!$'()*+,;[]{}")
        if self.token and self.user:
            raise BadSettings({"bearer.token": "it cannot be combined with connection.user"})
        if self.password and not self.user:
            raise BadSettings({"connection.user": "connection.password needs it"})
        header_value("bearer.token", secret_text(self.token))

    def connect(self) -> tuple[Endpoint, Limits]:
        login = {}
        if self.token:
            login["Authorization"] = f"Bearer {self.token.value}"
        elif self.user:
            login["Authorization"] = basic_authorization(self.user, secret_text(self.password))
        path, _, query = self.target.partition("?")
        secrets = [secret_text(self.password), path, *(pair.partition("=")[2] for pair in query.split("&"))]
        return self._endpoint(login | self.headers(), secrets), Limits(self.batch_size, self.batch_bytes)

    def _endpoint(self, headers: dict[str, str], secrets: Sequence[str]) -> Endpoint:
        """Create the client, which sends `headers` with each request and hides `secrets` in its messages."""
        return Endpoint(
            [self.server],
            headers,
            self.tls_context,
            compresses=self.compression == "gzip",
            timeouts_ms=(self.connect_ms, self.request_ms),
            secrets=secrets,
        )

    def leaves_out(self, record: SinkRecord) -> bool:
        """Return whether the record is a tombstone to ignore. Raise Invalid if tombstones are not allowed."""
        if record.value is not None:
            return False
        if self.nulls == "fail":
            raise Invalid("its value is null; behavior.on.null.values=ignore leaves such records out")
        self.counts["ignored_tombstones"] += 1
        return True


class HttpSink(UrlSink):
    """Sends batches of values to a URL, at least once."""

    url = Setting(
        "http.api.url",
        str,
        doc="The URL. Its path and query may have ${topic} and ${key}. A request then has only consecutive records "
        "with the same URL.",
    )
    method = Setting("request.method", str, "POST", allowed=["POST", "PUT", "PATCH"], doc="The HTTP method.")
    form = Setting(
        "request.body.format",
        str,
        "json",
        allowed=list(_CONTENT_TYPES),
        doc="`json` sends an array and `ndjson` a line per value. `string` is like `ndjson`, with raw text and bytes.",
    )
    as_array = Setting(
        "batch.json.as.array", bool, True, doc="With false, each request is one JSON value without an array."
    )
    auth = Setting(
        "auth.type", str, None, allowed=["NONE", "BASIC", "BEARER"], doc="If it is set, the credentials must match it."
    )

    mixes_routes = False
    sends_web_pages = True
    unsupported = {
        "http.proxy.": "connect to the server directly",
        "oauth2.": "use bearer.token",
        "reporter.": "use errors.deadletterqueue.topic.name",
    }

    def check(self) -> None:
        self.use_url(self.url, "http.api.url")
        self._variables = set(_VARIABLE.findall(self.target))
        self.has_topic_urls = "topic" in self._variables
        if not self._variables <= {"topic", "key"}:
            raise BadSettings({"http.api.url": "the only variables are ${topic} and ${key}"})
        if self.token:
            implied = "BEARER"
        elif self.user or self.server.authorization:
            implied = "BASIC"
        else:
            implied = "NONE"
        if self.auth not in (None, implied):
            raise BadSettings({"auth.type": f"it must be {implied} to match the configured credentials"})
        if not self.as_array and self.form != "json":
            raise BadSettings({"batch.json.as.array": "it applies only to request.body.format=json"})

    def connect(self) -> tuple[Endpoint, Limits]:
        endpoint, limits = super().connect()
        return endpoint, limits if self.as_array else Limits(1, limits.bytes)

    def keeps_history(self, topic: str) -> bool:
        del topic
        return "key" not in self._variables

    def encode(self, record: SinkRecord, part: int) -> tuple[bytes, str] | None:
        del part
        if self.leaves_out(record):
            return None
        value = record.value
        target = self.target
        if self._variables:
            target = _VARIABLE.sub(lambda match: _url_part(getattr(record, match[1])), target)
        if isinstance(value, str | bytes) and self.form == "string":
            return value.encode() if isinstance(value, str) else value, target
        return json_line(value, record.value_schema), target

    def send(self, items: Sequence[Item]) -> HttpResponse:
        payloads = [item.payload for item in items]
        if self.form != "json":
            body = b"\n".join(payloads) + b"\n"
        else:
            body = b"[%b]" % b",".join(payloads) if self.as_array else payloads[0]
        return self.endpoint.request(self.method, items[0].route, body, _CONTENT_TYPES[self.form])

    def blames_records(self, response: HttpResponse) -> bool:
        is_long_key = response.status == HTTPStatus.REQUEST_URI_TOO_LONG and "key" in self._variables
        return is_long_key or super().blames_records(response)

    def accepted(self, items: list[Item], response: HttpResponse) -> tuple[list[Item], str | None]:
        """Treat a 2xx response as success, but warn about a web page or a 207, and fail for a login page.

        A web page may come from a proxy that has not passed the records on. A 207 (multi-status) may report failures of
        single records, but the sink cannot read them, because their format differs between servers.
        """
        if is_web_page(response) and _DOCUMENT.search(response.body):
            if _PASSWORD_INPUT.search(response.body):
                raise ConnectorTaskFailed(
                    f"{self.endpoint.name} responds with a login page, so it has not accepted the records: check the "
                    "credentials, or the proxy in front of it. No record was skipped"
                )
            self.counts["web_page_responses"] += 1
            self.reminders.warn(
                "%s: %s responds with a web page; if a proxy sent it, %d records may not have arrived",
                self.name,
                self.endpoint.name,
                len(items),
            )
        if response.status == HTTPStatus.MULTI_STATUS:
            self.counts["multi_status_responses"] += 1
            self.reminders.warn(
                "%s: %s responds with status 207, so it may have rejected some of %d records; set batch.max.size=1 "
                "to get a status for each record",
                self.name,
                self.endpoint.name,
                len(items),
            )
        return [], None


def _url_part(value: object) -> str:
    """Percent-encode a record's key or topic for a URL. Raise Invalid if it cannot be part of a URL."""
    if type(value) not in (str, int) or value in ("", ".", ".."):
        raise Invalid("the URL needs a key that is a number, or a string other than '', '.' and '..'")
    return quote(str(value), safe="")
