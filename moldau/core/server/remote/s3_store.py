"""An object store in an S3 bucket, on obstore. No object needs a multipart upload, so a crash leaves no parts."""

from __future__ import annotations

import hashlib
import os
import re
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import timedelta
from typing import Any
from urllib.parse import unquote, urlsplit

from obstore import exceptions
from obstore.store import S3Store

from moldau.core.base.errors import ConfigError
from moldau.core.log.remote.config import RemoteConfig
from moldau.core.log.remote.object_store import Conflict, RemoteError, StoredObject

_CODE = re.compile(r"<Code>(\w+)</Code>(?:\s*<Message>([^<]*))?")
_CAUSE = re.compile(r'(?:message|error): "([^"]+)"')  # the system's, such as "Connection refused"
_RETRIES = 3  # for throttling and server errors; the job is retried after that


class BucketStore:
    def __init__(self, config: RemoteConfig) -> None:
        """Sends no request. Raises ConfigError."""
        self._url = config.url.rstrip("/")
        try:
            self._store = _client(config)
        except (exceptions.BaseError, ValueError) as error:
            raise ConfigError(f"cannot create the S3 client: {str(error).splitlines()[0]}") from None

    def get(self, key: str) -> StoredObject | None:
        with self._request("read", key):
            try:
                result = self._store.get(key)
            except (FileNotFoundError, exceptions.NotFoundError) as error:
                if "NoSuchKey" in str(error):  # not a missing bucket, or a proxy whose store is down
                    return None
                raise
            version = result.meta["e_tag"] or ""
            return StoredObject(result.bytes().to_bytes(), version)

    def put(self, key: str, content: bytes) -> None:
        with self._request("write", key):
            etag = self._store.put(key, content, use_multipart=False)["e_tag"] or ""
        # The ETag is the MD5 digest of what the store has received, unless it encrypts with KMS.
        if etag.strip('"') != hashlib.md5(content, usedforsecurity=False).hexdigest():
            stored = self.get(key)
            if stored is None or stored.content != content:
                raise RemoteError(f"{self._url}/{key} differs from what was uploaded")

    def replace(self, key: str, content: bytes, version: str | None) -> str:
        mode: Any = "create" if version is None else {"e_tag": version}
        with self._request("write", key):
            return self._store.put(key, content, mode=mode, use_multipart=False)["e_tag"] or ""

    def folders(self, path: str) -> list[str]:
        with self._request("list", path):
            return [prefix.rpartition("/")[2] for prefix in self._store.list_with_delimiter(path)["common_prefixes"]]

    def delete_folder(self, path: str) -> None:
        with self._request("delete", path):
            for page in self._store.list(path, chunk_size=1000):
                self._store.delete([entry["path"] for entry in page])

    @contextmanager
    def _request(self, verb: str, key: str) -> Iterator[None]:
        try:
            yield
        except (exceptions.AlreadyExistsError, exceptions.PreconditionError):
            raise Conflict(f"{self._url}/{key} was changed at the same time") from None
        except (exceptions.BaseError, OSError) as error:
            raise RemoteError(f"cannot {verb} {self._url}/{key}: {_reason(error)}") from None


def _reason(error: Exception) -> str:
    text, _, details = str(error).partition("\n\nDebug source")
    if found := _CODE.search(text):
        return f"{found[1]}: {found[2]}" if found[2] else found[1]
    if cause := _CAUSE.search(details):
        return cause[1]
    return re.sub(r" in [\d.]+[µnm]?s\b", "", " ".join(text.split()))  # the same error has the same text


def _client(config: RemoteConfig) -> S3Store:
    url, timeout = urlsplit(config.url), timedelta(milliseconds=config.timeout_ms)
    settings: Any = {"region": config.region} if config.region else {}
    options: Any = {"timeout": timeout}
    endpoint = config.endpoint or os.environ.get("AWS_ENDPOINT_URL_S3") or os.environ.get("AWS_ENDPOINT_URL")
    if endpoint:
        settings |= {"endpoint": endpoint.rstrip("/"), "aws_endpoint_url_s3": endpoint.rstrip("/")}
        options["allow_http"] = endpoint.startswith("http://")
    credential: Any = {"access_key_id": config.access_key, "secret_access_key": config.secret_key, "expires_at": None}
    return S3Store(
        url.netloc,
        prefix=unquote(url.path).strip("/") or None,
        config=settings,
        client_options=options,
        retry_config={"max_retries": _RETRIES, "retry_timeout": timeout},
        credential_provider=(lambda: credential) if config.access_key else None,
    )
