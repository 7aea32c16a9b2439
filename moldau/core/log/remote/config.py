"""Defines the broker settings of tiered storage. The topic settings are in `LogConfig`."""

from __future__ import annotations

import os
import re
from dataclasses import dataclass
from urllib.parse import unquote, urlsplit

from moldau.core.base.errors import ConfigError
from moldau.core.base.options import CLUSTER_WIDE, GIB, KIB, LONG_MAX, MIB, MS_PER_HOUR, int32_option, option

ENABLE = "remote.log.storage.system.enable"
URL = "moldau.remote.storage.url"
TAKEOVER = "moldau.remote.storage.takeover"
KEYS = "moldau.remote.storage.keys"
KEY_FILE = "moldau.remote.storage.key.file"
ENDPOINT = "moldau.remote.storage.s3.endpoint"
REGION = "moldau.remote.storage.s3.region"
ETAG_QUOTES = "moldau.remote.storage.s3.etag.quotes"
TIMEOUT = "moldau.remote.storage.timeout.ms"
DELETE_DELAY = "moldau.remote.delete.delay.ms"

_NAME = re.compile(r"[\w.-]+", re.ASCII)
_ENDPOINT = re.compile(r"https?://([\w.-]+|\[[\da-fA-F:.]+\])(:(?P<port>\d{1,5}))?(/[\w.~/-]*)?", re.ASCII)


def url_problem(url: str) -> str | None:
    """Return why `url` does not name a bucket or a folder, or None if it is valid or empty."""
    try:
        parts = urlsplit(url)
    except ValueError as error:
        return str(error)
    is_bucket = parts.scheme == "s3" and _NAME.fullmatch(parts.netloc)
    is_folder = parts.scheme == "file" and not parts.netloc and parts.path.startswith("/") and parts.path.strip("/")
    if url and (parts.query or parts.fragment or not (is_bucket or is_folder)):
        return "must be s3://BUCKET/PREFIX or file:///PATH"
    prefix = unquote(parts.path).strip("/")
    if is_bucket and prefix and ({"", ".", ".."} & set(prefix.split("/")) or not prefix.isprintable()):
        return "must have a prefix without `//`, `.`, `..` and control characters"
    return None


def endpoint_problem(endpoint: str) -> str | None:
    """Return why `endpoint` is not the address of a server, or None if it is valid or empty."""
    match = _ENDPOINT.fullmatch(endpoint)
    if endpoint and (match is None or int(match["port"] or 0) > 65535):
        return "must be https://HOST[:PORT] or http://HOST[:PORT], without credentials"
    return None


def _region_problem(region: str) -> str | None:
    return None if not region or _NAME.fullmatch(region) else "must be a name such as eu-west-1"


def _access_key_problem(key: str) -> str | None:
    return None if key.isprintable() and key.isascii() else "must have no line break or other special character"


@dataclass(frozen=True, slots=True, kw_only=True)
class RemoteConfig:
    enabled: bool = option(ENABLE, False, doc="Whether topics may keep their older records in object storage.")
    url: str = option(
        URL,
        "",
        doc="Where tiered topics are stored: s3://BUCKET/PREFIX, or file:///PATH for a folder that all nodes share.",
    )
    endpoint: str = option(ENDPOINT, "", doc="The URL of an S3 server that is not Amazon's.")
    region: str = option(REGION, "", check=_region_problem, doc="The bucket's region. Default: AWS_REGION.")
    path_style: bool = option(
        "moldau.remote.storage.s3.path.style.access",
        True,
        doc="Whether requests name the bucket in the path. If false, they name it in the host.",
    )
    etag_quotes: bool = option(
        ETAG_QUOTES, True, doc="Whether the ETag in If-Match is quoted. Some stores accept only unquoted ETags."
    )
    retries: int = int32_option(
        "moldau.remote.storage.s3.retries",
        5,
        at_least=0,
        doc=f"How often a throttled or failed request is retried, within {TIMEOUT}. Then the whole job is repeated.",
    )
    access_key: str = option(
        "moldau.remote.storage.s3.access.key.id",
        "",
        check=_access_key_problem,
        doc="The access key for S3. Without it, the credentials come from AWS_* variables or the machine's role.",
    )
    secret_key: str = option(
        "moldau.remote.storage.s3.secret.access.key", "", secret=True, doc="The secret of the access key for S3."
    )
    keys: str = option(
        KEYS,
        "",
        secret=True,
        doc="Keys that encrypt remote objects: NAME:BASE64 of 32 bytes, separated by commas. The first is used for new "
        "objects.",
    )
    key_file: str = option(
        KEY_FILE, "", doc=f"A file with the keys, one per line, instead of {KEYS}. Changes apply without a restart."
    )
    takeover: str = option(
        TAKEOVER,
        "",
        update=CLUSTER_WIDE,
        doc="Makes this cluster the only writer to the prefix. Use the token that the error message shows.",
    )
    task_interval_ms: int = option(
        "remote.log.manager.task.interval.ms",
        30_000,
        at_least=1,
        doc="How often each tiered partition checks for segments to upload or delete.",
    )
    copier_threads: int = int32_option(
        "remote.log.manager.copier.thread.pool.size",
        10,
        at_least=1,
        update=CLUSTER_WIDE,
        doc="The number of segments that are uploaded at once.",
    )
    reader_threads: int = int32_option(
        "remote.log.reader.threads",
        10,
        at_least=1,
        update=CLUSTER_WIDE,
        doc="The number of objects that are downloaded at once.",
    )
    copy_bytes_per_second: int = option(
        "remote.log.manager.copy.max.bytes.per.second",
        LONG_MAX,
        at_least=1,
        update=CLUSTER_WIDE,
        doc="The limit for each broker's uploads.",
    )
    fetch_bytes_per_second: int = option(
        "remote.log.manager.fetch.max.bytes.per.second",
        LONG_MAX,
        at_least=1,
        update=CLUSTER_WIDE,
        doc="The limit for each broker's downloads.",
    )
    timeout_ms: int = int32_option(
        TIMEOUT, 30_000, at_least=100, doc="The time that one request to the store may take."
    )
    chunk_bytes: int = int32_option(
        "moldau.remote.storage.chunk.bytes",
        4 * MIB,
        at_least=KIB,
        at_most=GIB,
        update=CLUSTER_WIDE,
        doc="Segments are stored as objects of about this size. A reader downloads whole objects.",
    )
    sweep_interval_ms: int = option(
        "moldau.remote.storage.sweep.interval.ms",
        6 * MS_PER_HOUR,
        at_least=1,
        update=CLUSTER_WIDE,
        doc="How often an idle partition checks its manifest, and deletes the objects of interrupted uploads.",
    )
    delete_delay_ms: int = option(
        DELETE_DELAY,
        24 * MS_PER_HOUR,
        at_least=0,
        at_most=3650 * 24 * MS_PER_HOUR,
        update=CLUSTER_WIDE,
        doc="How long a deleted topic's objects stay, so that it can be restored. A change applies to later deletions.",
    )
    purge_ms: int = option(
        "moldau.remote.storage.purge.ms",
        600_000,
        at_least=0,
        update=CLUSTER_WIDE,
        doc="How long the cluster keeps checking for objects of a deleted topic, in case an upload was still running.",
    )
    claim_interval_ms: int = option(
        "moldau.remote.storage.claim.interval.ms",
        60_000,
        at_least=1,
        update=CLUSTER_WIDE,
        doc="How often the cluster writes a timestamp to its prefix. A cluster recognizes that it started from a "
        "disk snapshot if the original has since written two timestamps.",
    )
    cache_directory: str = option(
        "moldau.remote.cache.dir",
        "",
        doc="Where downloaded objects are kept, in a folder for each node. Default: the first log directory.",
    )
    cache_bytes: int = option(
        "moldau.remote.cache.bytes", 256 * MIB, at_least=KIB, doc="The disk space for downloaded objects."
    )
    index_memory_bytes: int = option(
        "moldau.remote.index.memory.bytes", 16 * MIB, at_least=MIB, doc="The memory for the indexes of remote segments."
    )
    read_ahead_chunks: int = int32_option(
        "moldau.remote.read.ahead.chunks",
        8,
        at_least=0,
        at_most=1000,
        update=CLUSTER_WIDE,
        doc="How many objects are downloaded ahead of a consumer.",
    )

    @property
    def s3_endpoint(self) -> str:
        """The S3 endpoint from the settings. The fallback is the standard AWS environment variables."""
        return self.endpoint or os.environ.get("AWS_ENDPOINT_URL_S3") or os.environ.get("AWS_ENDPOINT_URL") or ""

    @property
    def location(self) -> str:
        """The storage URL together with its S3 endpoint. It must be the same on all nodes."""
        server = self.s3_endpoint.rstrip("/") if self.url.startswith("s3:") else ""
        return self.url.rstrip("/") + (f" at {server}" if server and not endpoint_problem(server) else "")

    def check(self) -> None:
        """Raise ConfigError if the settings do not fit together."""
        if self.enabled and not self.url:
            raise ConfigError(f"{ENABLE}=true needs {URL}: s3://BUCKET/PREFIX or file:///PATH")
        # These are checked here because an option's own check would print the value, which might contain a password.
        for key, problem in {URL: url_problem(self.url), ENDPOINT: endpoint_problem(self.endpoint)}.items():
            if problem:
                raise ConfigError(f"{key} {problem}")
        if self.keys and self.key_file:
            raise ConfigError(f"set only one of {KEYS} and {KEY_FILE}")
        if bool(self.access_key) != bool(self.secret_key):
            raise ConfigError("moldau.remote.storage.s3.access.key.id and .secret.access.key must be set together")
