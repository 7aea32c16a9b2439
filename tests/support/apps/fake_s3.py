"""The part of S3's HTTP API that the sink and tiered storage use, for other processes and for scripted failures."""

from __future__ import annotations

import hashlib
import re
import threading
from urllib.parse import parse_qs, unquote, urlsplit
from xml.sax.saxutils import escape, unescape

from tests.support.apps.web_server import Reply, Request, WebServer

_MODIFIED = "<LastModified>2024-03-01T00:00:00.000Z</LastModified>"


def _tag(content: bytes) -> str:
    return f'"{hashlib.sha256(content).hexdigest()[:32]}"'


def _xml(name: str, content: str, status: int = 200) -> Reply:
    return Reply(status, f"<{name}>{content}</{name}>".encode())


class FakeS3(WebServer):
    """One bucket of any name. It checks no signature."""

    def __init__(self, port: int = 0) -> None:
        super().__init__(self._respond, port=port)
        self.objects: dict[str, bytes] = {}
        self._metadata: dict[str, dict[str, str]] = {}
        self._lock = threading.Lock()

    def _respond(self, request: Request) -> Reply:
        url = urlsplit(request.path)
        key = unquote(url.path[1:].partition("/")[2])
        with self._lock:
            if request.method == "POST":
                return self._delete([unescape(each) for each in re.findall("<Key>(.*?)</Key>", request.body.decode())])
            if request.method == "DELETE":
                self.objects.pop(key, None)
                return Reply(204)
            if request.method == "PUT":
                return self._put(key, request)
            if not key:
                query = parse_qs(url.query)
                return self._list(query.get("prefix", [""])[0], by_folder="delimiter" in query)
            if key not in self.objects:
                return _xml("Error", "<Code>NoSuchKey</Code>", 404)
            headers = {"ETag": _tag(self.objects[key]), "Last-Modified": "Fri, 01 Mar 2024 00:00:00 GMT"}
            return Reply(200, self.objects[key], headers | self._metadata.get(key, {}))

    def _put(self, key: str, request: Request) -> Reply:
        tag = _tag(self.objects[key]) if key in self.objects else None
        if request.headers.get("If-Match", tag) != tag or (tag and "If-None-Match" in request.headers):
            return _xml("Error", "<Code>PreconditionFailed</Code>", 412)
        content: bytes | None = request.body
        if source := request.headers.get("x-amz-copy-source"):
            content = self.objects.get(unquote(source).lstrip("/").partition("/")[2])
        if content is None:
            return _xml("Error", "<Code>NoSuchKey</Code>", 404)
        self.objects[key] = content
        self._metadata[key] = {name: value for name, value in request.headers.items() if name.startswith("x-amz-meta-")}
        return Reply(200, b"<CopyObjectResult/>" if source else b"", {"ETag": _tag(content)})

    def _list(self, prefix: str, *, by_folder: bool) -> Reply:
        names = [key.removeprefix(prefix) for key in self.objects if key.startswith(prefix)]
        folders = sorted({f"{prefix}{name.partition('/')[0]}/" for name in names if by_folder and "/" in name})
        prefixes = (f"<CommonPrefixes><Prefix>{escape(folder)}</Prefix></CommonPrefixes>" for folder in folders)
        entries = (
            f"<Contents><Key>{escape(key)}</Key><Size>{len(body)}</Size><ETag>{_tag(body)}</ETag>{_MODIFIED}</Contents>"
            for key, body in sorted(self.objects.items())
            if key.startswith(prefix) and not key.startswith(tuple(folders))
        )
        return _xml("ListBucketResult", "".join([*entries, *prefixes]))

    def _delete(self, keys: list[str]) -> Reply:
        for key in keys:
            self.objects.pop(key, None)
        return _xml("DeleteResult", "".join(f"<Deleted><Key>{escape(key)}</Key></Deleted>" for key in keys))
