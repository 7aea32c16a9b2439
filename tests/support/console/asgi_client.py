"""The console's application without a server: requests go straight to it. For what needs no browser."""

from __future__ import annotations

import html
import re
from collections.abc import Mapping, Sequence
from types import CodeType, TracebackType
from typing import Any, Self

from jinja2.bccache import Bucket, BytecodeCache
from starlette.testclient import TestClient

from moldau.client.config import Connection
from moldau.client.net.user_logins import LoginTarget
from moldau.console.app import build
from moldau.console.navigation import PAGES
from moldau.console.site import ConsoleOptions, Site

_CSRF = re.compile(r'name="csrf" value="([^"]+)"|data-csrf="([^"]+)"')
_JSON_TOKEN = re.compile(r'<span class="json-[^>]*>([^<]*)</span>')  # colours add no spaces


class CompiledTemplates(BytecodeCache):
    """Each test has a console of its own, and compiling the templates takes longer than rendering them."""

    def __init__(self) -> None:
        self._code: dict[str, CodeType | None] = {}

    def load_bytecode(self, bucket: Bucket) -> None:
        bucket.code = self._code.get(bucket.key)

    def dump_bytecode(self, bucket: Bucket) -> None:
        self._code[bucket.key] = bucket.code


_COMPILED = CompiledTemplates()


class Answer:
    """A page: its status, its headers, its text as the server wrote it, and as people read it."""

    def __init__(self, response: Any) -> None:
        self.status: int = response.status_code
        self.headers: Mapping[str, str] = response.headers
        self.source: str = response.text
        self.url = str(response.url)

    @property
    def text(self) -> str:
        without = re.sub(r"<[^>]*>", " ", _JSON_TOKEN.sub(r"\1", self.source))
        return re.sub(r"\s+", " ", html.unescape(without))


class Web:
    """One browser without scripts. `path` is below the first cluster's address."""

    def __init__(self, clusters: Mapping[str, str | Connection], options: ConsoleOptions = ConsoleOptions()) -> None:  # noqa: B008
        connections = {
            name: Connection.build(each, each) if isinstance(each, str) else each for name, each in clusters.items()
        }
        self.site = Site([LoginTarget(name, each) for name, each in connections.items()], options)
        self.site._templates.bytecode_cache = _COMPILED
        self.cluster = next(iter(clusters))
        self.client = TestClient(
            build(self.site, PAGES), base_url="http://127.0.0.1:8080", raise_server_exceptions=True
        )

    def __enter__(self) -> Self:
        self.client.__enter__()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.client.__exit__(kind, error, trace)

    def get(self, path: str, **headers: str) -> Answer:
        """Follows redirects."""
        return Answer(self.client.get(self._address(path), headers=headers))

    def post(
        self, path: str, fields: Mapping[str, str | Sequence[str]], *, csrf: str | None = None, **headers: str
    ) -> Answer:
        """Send a form with the session's token, or with another; follows the redirect behind it."""
        data = {**fields, "csrf": self.csrf() if csrf is None else csrf}
        return Answer(self.client.post(self._address(path), data=data, headers=headers))

    def csrf(self) -> str:
        """The token that pages of this session have in their forms."""
        found = _CSRF.search(self.client.get(self._address("/topics")).text)
        assert found is not None
        return found[1] or found[2]

    def _address(self, path: str) -> str:
        return f"{self.site.options.root}/c/{self.cluster}{path}"
