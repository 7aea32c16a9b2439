"""Classifies the errors of the S3 client obstore and builds its settings, for the S3 sink and tiered storage.

This module imports obstore. The broker keeps obstore out of its main process, and so never imports this module there.
"""

from __future__ import annotations

import base64
import hashlib
import os
import re
from enum import Enum, IntEnum, auto
from typing import Any, NamedTuple
from urllib.parse import urlsplit

from obstore import exceptions

ERRORS = (exceptions.BaseError, OSError)
# The header for requests without a body. obstore omits it, and strict stores then respond with status 411.
NO_BODY = {"content-length": "0"}

_CODE = re.compile(r"<Code>(\w+)</Code>(?:\s*<Message>([^<]*))?")
# Matches the error for a single key of a bulk delete, which arrives in a response with status 200.
_KEY_CODE = re.compile(r"DeleteObjects request failed for key .*?: (.*) \(code: (\w+)\)")
_CAUSE = re.compile(r'(?:message|error): "([^"]+)"')  # the operating system's error, such as "Connection refused"
_STATUS = re.compile(r"status code: (\d{3})")
_DURATION = re.compile(r" in [\d.]+[µnm]?s\b")
_LOGIN = re.compile(r"(?<=://)[^/\s]*@")
_DIGEST = re.compile(r"content-?md5|checksum", re.IGNORECASE)
# Errors that are temporary although their status is between 400 and 499.
_TRANSIENT_STATUSES = (408, 409, 429, 499)
_TRANSIENT_CODES = ("RequestTimeout", "ExpiredToken", "TokenRefreshRequired", "IncompleteBody", "BadDigest")
_REASON_LENGTH_MAX = 500


class Kind(Enum):
    """The category of a failed S3 request."""

    NO_BUCKET = auto()
    NO_KEY = auto()
    # A 404 without an S3 error code, for example from a proxy whose store is down. The object may still exist.
    FOREIGN_404 = auto()
    CONFLICT = auto()
    DENIED = auto()
    NEEDS_DIGEST = auto()
    NOT_IMPLEMENTED = auto()
    WRONG_REGION = auto()
    REJECTED = auto()
    UNAVAILABLE = auto()  # the request can be retried, and may have taken effect


class Failure(NamedTuple):
    """Describes a failed S3 request.

    `status` is 0 if there was no response. `reason` contains no secret, and stays the same when the error repeats.
    """

    kind: Kind
    status: int
    code: str
    reason: str


def failure_of(error: Exception) -> Failure:
    """Classify an exception from obstore. The HTTP status and S3's error code are parsed out of its message."""
    text, _, details = str(error).partition("\n\nDebug source")
    status = int(match[1]) if (match := _STATUS.search(text)) else 0
    code = message = ""
    # Keep only the code and the message, because the rest of the response can contain the session token.
    if match := _CODE.search(text):
        code = match[1]
        message = match[2] or ""
    elif match := _KEY_CODE.search(text):
        code = match[2]
        message = match[1]
    elif "error sending request" in text and (cause := _CAUSE.search(details)):
        text += f": {cause[1]}"
    reason = f"{code}: {message}" if message else code or _LOGIN.sub("", _DURATION.sub("", " ".join(text.split())))
    return Failure(_kind(error, status, code, reason), status, code, reason[:_REASON_LENGTH_MAX])


def _kind(error: Exception, status: int, code: str, reason: str) -> Kind:
    """Return the category of a failed S3 request."""
    is_denied = isinstance(error, exceptions.PermissionDeniedError | exceptions.UnauthenticatedError)
    is_transient = status in _TRANSIENT_STATUSES or code in _TRANSIENT_CODES
    rules = {  # the first rule that applies wins
        Kind.NO_BUCKET: code == "NoSuchBucket",
        Kind.FOREIGN_404: status == 404 and not code,
        Kind.CONFLICT: isinstance(error, exceptions.AlreadyExistsError | exceptions.PreconditionError),
        Kind.NO_KEY: isinstance(error, FileNotFoundError | exceptions.NotFoundError),
        Kind.DENIED: is_denied or status in (401, 403) or code == "AccessDenied",
        Kind.NEEDS_DIGEST: status in (400, 501) and code and not is_transient and _DIGEST.search(reason),
        Kind.NOT_IMPLEMENTED: code == "NotImplemented",
        Kind.WRONG_REGION: "redirect" in reason.lower() or code == "AuthorizationHeaderMalformed",
        Kind.REJECTED: status // 100 == 4 and not is_transient,
    }
    return next((kind for kind, applies in rules.items() if applies), Kind.UNAVAILABLE)


class Digest(IntEnum):
    """The kinds of upload checksum, in the order in which they are tried. Object Lock requires a checksum."""

    NONE = 0
    SHA256 = 1
    MD5 = 2  # tried last: every store supports MD5, but each upload needs a new client

    def after_rejection(self, *, asks_for_digest: bool) -> Digest | None:
        """Return the checksum to try after a rejected upload, or None to give up.

        If an upload with SHA-256 is rejected, MD5 is always tried next. The kind of error does not matter, because a
        store without SHA-256 support may respond with any error.
        """
        return Digest(self + 1) if self is Digest.SHA256 or (self is Digest.NONE and asks_for_digest) else None


def md5_header(content: bytes) -> dict[str, str]:
    return {"content-md5": base64.b64encode(hashlib.md5(content, usedforsecurity=False).digest()).decode()}


def address_settings(bucket: str, endpoint: str | None, *, path_style: bool) -> tuple[Any, Any]:
    """Return obstore's `config` and `client_options` for `endpoint`, or for Amazon S3 if there is no endpoint."""
    config: dict[str, object] = {"virtual_hosted_style_request": not path_style}
    if not endpoint:
        return config, {}
    url = urlsplit(endpoint.rstrip("/"))
    if not path_style:
        url = url._replace(netloc=f"{bucket}.{url.netloc}")
    config["endpoint"] = url.geturl()
    if "AWS_ENDPOINT_URL_S3" in os.environ:  # override this variable, which would take precedence over `endpoint`
        config["aws_endpoint_url_s3"] = url.geturl()
    return config, {"allow_http": url.scheme == "http"}


def static_credentials(access_key: str | None, secret_key: str, token: str | None = None) -> Any:
    """Return an obstore credential provider with fixed keys.

    With a provider, obstore takes no credentials from the environment or from instance metadata.
    """
    credential = {"access_key_id": access_key, "secret_access_key": secret_key, "token": token, "expires_at": None}
    return lambda: credential
