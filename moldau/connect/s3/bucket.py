"""Sends the S3 sink's requests to a bucket and translates their errors. The caller retries failures.

Uploads have no checksum until the store demands one, as a bucket with Object Lock does. The checksum is then SHA-256,
or `Content-MD5` if the store rejects SHA-256. `Content-MD5` is slower, because each upload needs its own client and
connection.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from datetime import timedelta
from functools import cache
from typing import Any, NamedTuple
from urllib.parse import quote, urlsplit

from obstore import exceptions
from obstore.store import ObjectStore, S3Store

from moldau.connect.s3.errors import Conflict, DigestRequired, StoreRejected, StoreUnavailable
from moldau.connect.s3.settings import S3Settings
from moldau.core.base import s3
from moldau.core.base.errors import MoldauError
from moldau.core.base.s3 import NO_BODY, Digest, Failure, Kind

logger = logging.getLogger("moldau.connect")

_CONNECT_S = 10
_LOOK_UP = "look up"
_NEXT_STEPS = {
    Kind.DENIED: "; check the credentials, and that they allow s3:GetObject, s3:PutObject, s3:DeleteObject "
    "and s3:ListBucket for topics.dir and commits.dir",
    Kind.NOT_IMPLEMENTED: "; if the store has no conditional writes, set s3.conditional.writes=false",
    Kind.WRONG_REGION: "; check s3.region",
}


class Version(NamedTuple):
    content: bytes
    etag: str | None


class Clients(NamedTuple):
    """The clients for copying, deleting and uploading.

    These requests need different headers, and obstore can set headers only per client.
    """

    copy: ObjectStore
    delete: ObjectStore
    upload: Callable[[Digest, bytes], ObjectStore]  # returns the client that uploads the given content


class Bucket:
    """Reads and writes the objects of one bucket. All methods can raise StoreUnavailable or StoreRejected.

    Reads use `store`. Writes use `clients` if they are given.
    """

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
            return [entry["path"] for page in self._store.list(directory) for entry in page]
        return []

    def has_keys(self, directory: str) -> bool:
        """Return whether a directory has any object, without listing all of them."""
        with self._request("list", directory):
            return any(self._store.list(directory, chunk_size=1))
        return False

    def put(self, key: str, content: bytes, tags: Mapping[str, str] | None = None) -> None:
        self._upload(key, content, tags=dict(tags or {}))

    def replace(self, key: str, content: bytes, before: Version | None) -> None:
        """Write the object if its stored version is still `before`. Otherwise raise Conflict."""
        self._upload(key, content, mode="create" if before is None else {"e_tag": before.etag})

    def copy(self, source: str, key: str) -> bool:
        """Copy the object `source` to `key`. Return False if `source` does not exist."""
        with self._request("write", key, may_be_missing=True):
            self._clients.copy.copy(source, key)
            return True
        return False

    def delete(self, key: str) -> None:
        with self._request("delete", key, may_be_missing=True):
            self._clients.delete.delete(key)

    def _upload(self, key: str, content: bytes, **options: Any) -> None:
        """Upload an object. If the store wants another kind of checksum, switch to that kind and try again."""
        while True:
            digest = self._digest
            try:
                with self._request("write", key):
                    # A single request can upload 5 GB and, unlike a multipart upload, leaves no parts after a crash.
                    self._clients.upload(digest, content).put(key, content, use_multipart=False, **options)
                return
            except StoreRejected as error:
                following = digest.after_rejection(asks_for_digest=isinstance(error, DigestRequired))
                if following is None:
                    raise
                # Switch to the next kind of checksum, unless another thread has already switched.
                if self._digest is digest:
                    self._digest = following
                    logger.info("%s; uploads now have a checksum of the kind %s", error, self._digest.name)

    @contextmanager
    def _request(self, verb: str, key: str, *, may_be_missing: bool = False) -> Iterator[None]:
        """Translate the errors of a request. With `may_be_missing`, ignore the error for a missing object."""
        try:
            yield
        except s3.ERRORS as error:
            failure = s3.failure_of(error)
            # Accept any 404 for a HEAD request. Its response has no body, so a 404 from the store looks the same as a
            # 404 from a proxy.
            is_missing = failure.kind is Kind.NO_KEY or (verb == _LOOK_UP and failure.kind is Kind.FOREIGN_404)
            if not (is_missing and may_be_missing):
                raise _translated(failure, f"cannot {verb} s3://{self._name}/{key}") from None


def _translated(failure: Failure, what: str) -> MoldauError:
    """Return the exception for a failed S3 request. The argument `what` is the start of the error message."""
    match failure.kind:
        case Kind.NO_BUCKET:
            return StoreRejected(f"{what}: the bucket does not exist; create it, or correct s3.bucket.name")
        case Kind.FOREIGN_404:
            return StoreRejected(f"{what}: the status 404 is not from an S3 server; check store.url and any proxy")
        case Kind.CONFLICT:
            return Conflict(f"{what}: another request changed the object at the same time")
        case Kind.NEEDS_DIGEST:
            return DigestRequired(f"{what}: {failure.reason}")
        case Kind.UNAVAILABLE:
            return StoreUnavailable(f"{what}: {failure.reason}")
    return StoreRejected(f"{what}: {failure.reason}{_NEXT_STEPS.get(failure.kind, '')}")


def open_bucket(settings: S3Settings) -> Bucket:
    """Create the bucket's clients without sending a request. Raise StoreRejected for invalid settings."""
    acl = {"x-amz-acl": settings.acl} if settings.acl else {}
    with_sha256 = cache(lambda: _store(settings, acl, has_checksum=True))

    def uploader(digest: Digest, content: bytes) -> ObjectStore:
        if digest is Digest.MD5:
            return _store(settings, acl | s3.md5_header(content))
        return with_sha256() if digest is Digest.SHA256 else plain

    try:
        store = _store(settings, {})
        deletes = _store(settings, NO_BODY)
        plain, copies = (_store(settings, acl), _store(settings, acl | NO_BODY)) if acl else (store, deletes)
        digest = Digest.SHA256 if settings.sends_digest else Digest.NONE
        return Bucket(store, settings.bucket, Clients(copies, deletes, uploader), digest)
    except (exceptions.BaseError, ValueError) as error:
        raise StoreRejected(f"cannot create the S3 client: {str(error).splitlines()[0]}") from None


def _store(settings: S3Settings, headers: dict[str, str], *, has_checksum: bool = False) -> S3Store:
    """Create an S3 client that sends `headers` with every request and never retries."""
    config, client = s3.address_settings(settings.bucket, settings.url, path_style=settings.path_style)
    config["disable_bulk_delete"] = True
    client["timeout"] = timedelta(milliseconds=settings.timeout_ms)
    client["connect_timeout"] = timedelta(seconds=_CONNECT_S)
    if has_checksum:
        config["checksum_algorithm"] = "SHA256"
    if settings.region:
        config["region"] = settings.region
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
    if settings.secret_key is None:
        return None
    token = settings.session_token.value if settings.session_token else None
    return s3.static_credentials(settings.access_key, settings.secret_key.value, token)


def _proxy(settings: S3Settings, address: str) -> str:
    """Return the proxy's URL, including the configured user and password."""
    if settings.proxy_user is None:
        return address
    url = urlsplit(address)
    password = settings.proxy_password.value if settings.proxy_password else ""
    login = f"{quote(settings.proxy_user, safe='')}:{quote(password, safe='')}"
    return url._replace(netloc=f"{login}@{url.netloc.rpartition('@')[2]}").geturl()
