"""Uploads to a bucket get a checksum as soon as the store asks for one, as it does with Object Lock.

The checksum is SHA-256, or `Content-MD5` if the store rejects that. Uploads with `Content-MD5` are slower, because each
opens a connection.

The bucket's default retention also applies below `commits.dir`. Each file is therefore stored twice, until a lifecycle
rule expires the noncurrent versions there. If the store rejects the deletion of a staged file, the task warns,
continues, and tries again at its next start. The store must allow a new version of the commit record.

Implementation:
The requests that the sink sends to a bucket. Only this module knows obstore. It retries no failure of the store.
"""

from __future__ import annotations

import base64
import hashlib
import logging
import os
import re
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from datetime import timedelta
from enum import IntEnum
from functools import cache
from typing import Any, NamedTuple
from urllib.parse import quote, urlsplit

from obstore import exceptions
from obstore.store import ObjectStore, S3Store

from moldau.connect.s3.errors import Conflict, DigestRequired, StoreRejected, StoreUnavailable
from moldau.connect.s3.settings import S3Settings
from moldau.core.base.errors import MoldauError

logger = logging.getLogger("moldau.connect")

_CODE = re.compile(r"<Code>(\w+)</Code>(?:\s*<Message>([^<]*))?")
_CAUSE = re.compile(r'(?:message|error): "([^"]+)"')  # the system's, such as "Connection refused"
_STATUS = re.compile(r"status code: (\d{3})")
# Errors with a status of 400 to 499 that pass by themselves.
_TRANSIENT_STATUSES = ("408", "409", "429", "499")
_TRANSIENT_CODES = ("RequestTimeout", "ExpiredToken", "TokenRefreshRequired", "IncompleteBody", "BadDigest")
_DIGEST = re.compile(r"content-?md5|checksum", re.IGNORECASE)
_NO_BODY = {"content-length": "0"}  # obstore leaves it out, and strict stores then respond with 411
_CONNECT_S = 10
_LOOK_UP = "look up"


class Version(NamedTuple):
    content: bytes
    etag: str | None


class Digest(IntEnum):
    """The checksum of an upload, in the order in which they are tried. Object Lock requires one."""

    NONE = 0
    SHA256 = 1
    MD5 = 2  # every store supports it, but it takes a new client for each upload


class Clients(NamedTuple):
    """A client for each kind of write, because obstore takes headers only for a whole client."""

    copy: ObjectStore
    delete: ObjectStore
    upload: Callable[[Digest, bytes], ObjectStore]  # for this content


class Bucket:
    """Methods raise StoreUnavailable and StoreRejected. `store` serves the requests that have no `clients`."""

    def __init__(
        self, store: ObjectStore, name: str, clients: Clients | None = None, digest: Digest = Digest.NONE
    ) -> None:
        self._store = store
        self._clients = clients or Clients(store, store, lambda _digest, _content: store)
        self._name = name
        self._digest = digest

    def get(self, key: str) -> Version | None:
        with self._request("read", key, may_be_missing=True):
            result = self._store.get(key)
            etag = result.meta["e_tag"]
            return Version(bytes(result.bytes()), etag)
        return None

    def size(self, key: str) -> int | None:
        with self._request(_LOOK_UP, key, may_be_missing=True):
            return self._store.head(key)["size"]
        return None

    def keys(self, directory: str) -> list[str]:
        with self._request("list", directory):
            return [each["path"] for page in self._store.list(directory) for each in page]
        return []

    def put(self, key: str, content: bytes, tags: Mapping[str, str] | None = None) -> None:
        self._upload(key, content, tags=dict(tags or {}))

    def replace(self, key: str, content: bytes, before: Version | None) -> None:
        """Write only if the object is still `before`. Raises Conflict."""
        self._upload(key, content, mode="create" if before is None else {"e_tag": before.etag})

    def copy(self, source: str, key: str) -> bool:
        """Returns whether `source` exists."""
        with self._request("write", key, may_be_missing=True):
            self._clients.copy.copy(source, key)
            return True
        return False

    def delete(self, key: str) -> None:
        with self._request("delete", key, may_be_missing=True):
            self._clients.delete.delete(key)

    def _upload(self, key: str, content: bytes, **options: Any) -> None:
        """Change to the next kind of checksum for as long as the store rejects the current one."""
        while True:
            digest = self._digest
            try:
                with self._request("write", key):
                    # One request takes 5 GB, and a crash leaves no parts behind.
                    self._clients.upload(digest, content).put(key, content, use_multipart=False, **options)
                return
            except StoreRejected as error:
                # A store that does not know the header of SHA-256 may reject it with any error.
                if not (digest is Digest.SHA256 or (digest is Digest.NONE and isinstance(error, DigestRequired))):
                    raise
                if self._digest is digest:  # another thread may have changed it
                    self._digest = Digest(digest + 1)
                    logger.info("%s; uploads now have a checksum of the kind %s", error, self._digest.name)

    @contextmanager
    def _request(self, verb: str, key: str, *, may_be_missing: bool = False) -> Iterator[None]:
        try:
            yield
        except (exceptions.BaseError, OSError) as error:
            is_missing = isinstance(error, FileNotFoundError | exceptions.NotFoundError)
            # A response to HEAD has no body that could tell the store's 404 from a proxy's.
            is_foreign = verb != _LOOK_UP and _is_foreign_404(str(error))
            if not (is_missing and may_be_missing) or is_foreign or "NoSuchBucket" in str(error):
                raise _translated(error, f"cannot {verb} s3://{self._name}/{key}") from None


def _is_foreign_404(text: str) -> bool:
    """Whether it lacks S3's error code, as from a proxy whose store is down. It says nothing about the object."""
    return "status code: 404" in text and not _CODE.search(text)


def _translated(error: Exception, what: str) -> MoldauError:
    text, _, details = str(error).partition("\n\nDebug source")
    if "error sending request" in text and (cause := _CAUSE.search(details)):
        text += f": {cause[1]}"
    found, status = _CODE.search(text), _STATUS.search(text)
    code = found[1] if found else ""
    why = f"{code}: {found[2]}" if found and found[2] else " ".join(text.split())
    why = re.sub(r" in [\d.]+[µnm]?s\b", "", why)  # the same error has the same text
    if code == "NoSuchBucket":
        return StoreRejected(f"{what}: the bucket does not exist; create it, or correct s3.bucket.name")
    if _is_foreign_404(text):
        return StoreRejected(f"{what}: the status 404 is not from an S3 server; check store.url and any proxy")
    if isinstance(error, exceptions.AlreadyExistsError | exceptions.PreconditionError):
        return Conflict(f"{what}: it was changed at the same time")
    if isinstance(error, exceptions.PermissionDeniedError | exceptions.UnauthenticatedError):
        return StoreRejected(
            f"{what}: {why}; check the credentials, and that they allow s3:GetObject, s3:PutObject, s3:DeleteObject "
            "and s3:ListBucket for topics.dir and commits.dir"
        )
    if found and status and status[1] in ("400", "501") and code not in _TRANSIENT_CODES and _DIGEST.search(found[0]):
        return DigestRequired(f"{what}: {why}")
    if code == "NotImplemented":
        return StoreRejected(f"{what}: {why}; if the store has no conditional writes, set s3.conditional.writes=false")
    if "redirect" in text.lower() or code == "AuthorizationHeaderMalformed":
        return StoreRejected(f"{what}: {why}; check s3.region")
    if status and status[1][0] == "4" and status[1] not in _TRANSIENT_STATUSES and code not in _TRANSIENT_CODES:
        return StoreRejected(f"{what}: {why}")
    return StoreUnavailable(f"{what}: {why}")


def open_bucket(settings: S3Settings) -> Bucket:
    """Sends no request. Raises StoreRejected."""
    acl = {"x-amz-acl": settings.acl} if settings.acl else {}
    with_sha256 = cache(lambda: _store(settings, acl, has_checksum=True))

    def uploader(digest: Digest, content: bytes) -> ObjectStore:
        if digest is Digest.MD5:
            md5 = base64.b64encode(hashlib.md5(content, usedforsecurity=False).digest()).decode()
            return _store(settings, {**acl, "content-md5": md5})
        return with_sha256() if digest is Digest.SHA256 else plain

    try:
        store, deletes = _store(settings, {}), _store(settings, _NO_BODY)
        plain, copies = (_store(settings, acl), _store(settings, acl | _NO_BODY)) if acl else (store, deletes)
        digest = Digest.SHA256 if settings.sends_digest else Digest.NONE
        return Bucket(store, settings.bucket, Clients(copies, deletes, uploader), digest)
    except (exceptions.BaseError, ValueError) as error:
        raise StoreRejected(f"cannot create the S3 client: {str(error).splitlines()[0]}") from None


def _store(settings: S3Settings, headers: dict[str, str], *, has_checksum: bool = False) -> S3Store:
    config: Any = {"virtual_hosted_style_request": not settings.path_style, "disable_bulk_delete": True}
    client: Any = {"timeout": timedelta(milliseconds=settings.timeout_ms)}
    client["connect_timeout"] = timedelta(seconds=_CONNECT_S)
    if has_checksum:
        config["checksum_algorithm"] = "SHA256"
    if settings.region:
        config["region"] = settings.region
    if settings.url:
        url = urlsplit(settings.url.rstrip("/"))
        if not settings.path_style:
            url = url._replace(netloc=f"{settings.bucket}.{url.netloc}")
        config["endpoint"] = url.geturl()
        if "AWS_ENDPOINT_URL_S3" in os.environ:  # it would take precedence
            config["aws_endpoint_url_s3"] = url.geturl()
        client["allow_http"] = url.scheme == "http"
    if settings.customer_key:
        config |= {"server_side_encryption": "sse-c", "sse_customer_key_base64": settings.customer_key.value}
    elif settings.kms_key:
        config |= {"server_side_encryption": settings.encryption or "aws:kms", "sse_kms_key_id": settings.kms_key}
    elif settings.encryption:
        config["server_side_encryption"] = settings.encryption
    if settings.proxy_url:
        client["proxy_url"] = _proxy(settings, settings.proxy_url)
    if headers:
        client["default_headers"] = headers
    return S3Store(
        settings.bucket,
        config=config,
        client_options=client,
        retry_config={"max_retries": 0},
        credential_provider=_static_credentials(settings),
    )


def _static_credentials(settings: S3Settings) -> Any:
    """A provider replaces the client's whole chain, so nothing comes from the environment or instance metadata."""
    if settings.secret_key is None:
        return None
    credential = {
        "access_key_id": settings.access_key,
        "secret_access_key": settings.secret_key.value,
        "token": settings.session_token and settings.session_token.value,
        "expires_at": None,
    }
    return lambda: credential


def _proxy(settings: S3Settings, address: str) -> str:
    if settings.proxy_user is None:
        return address
    url = urlsplit(address)
    password = settings.proxy_password.value if settings.proxy_password else ""
    login = f"{quote(settings.proxy_user, safe='')}:{quote(password, safe='')}"
    return url._replace(netloc=f"{login}@{url.netloc.rpartition('@')[2]}").geturl()
