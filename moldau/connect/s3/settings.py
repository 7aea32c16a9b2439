"""Declares and validates the settings of the S3 sink.

Each setting of Confluent's S3 sink is implemented, ignored because it does not affect the records, or rejected.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from urllib.parse import urlsplit

from moldau.connect.connector import Connector
from moldau.connect.settings import BadSettings, Secret, Setting, collecting

_FORMATS = ("JsonFormat", "ParquetFormat", "AvroFormat", "ByteArrayFormat")
_PARTITIONERS = [f"{kind}Partitioner" for kind in ("Default", "Field", "TimeBased", "Hourly", "Daily")]
_ACLS = (
    "private",
    "public-read",
    "public-read-write",
    "authenticated-read",
    "aws-exec-read",
    "bucket-owner-read",
    "bucket-owner-full-control",
    "log-delivery-write",
)
# These credentials providers are accepted, because Moldau looks for credentials in the same places.
_PROVIDERS = (
    "DefaultAWSCredentialsProviderChain",
    "DefaultCredentialsProvider",
    "EnvironmentVariableCredentialsProvider",
    "WebIdentityTokenCredentialsProvider",
    "WebIdentityTokenFileCredentialsProvider",
    "ContainerCredentialsProvider",
    "InstanceProfileCredentialsProvider",
    "EC2ContainerCredentialsProviderWrapper",
)

# Settings that name a Confluent class, with or without its package.
_CLASSES = ("format.class", "keys.format.class", "headers.format.class", "partitioner.class", "timestamp.extractor")
_PACKAGE = re.compile(r"io\.confluent\.connect\.(s3\.format\.\w+|storage\.partitioner)\.(TimeBasedPartitioner\$)?")

_WITHOUT_EFFECT = frozenset(
    {
        # These are ignored because each object is uploaded in one request, which is retried without a limit.
        "s3.part.size",
        "s3.part.retries",
        "retry.backoff.ms",
        "s3.retry.backoff.ms",
        "s3.http.send.expect.continue",
        "s3.elastic.buffer.enable",
        "s3.elastic.buffer.init.capacity",
        "shutdown.timeout.ms",
        "max.write.duration.ms",
        "max.files.scan.limit",
        "enable.conditional.writes",
        # These affect only where files are split and Confluent's handling of schemas.
        "rotate.file.on.partition.change",
        "partitioner.max.open.files",
        "schema.cache.size",
        "schemas.cache.config",
        "allow.optional.map.keys",
        # These are for Hive or Confluent's licensing, or belong to other connectors.
        "schema.generator.class",
        "table.name.format",
        "confluent.license",
        "confluent.topic.bootstrap.servers",
        "confluent.topic.replication.factor",
        "hive.metastore.uris",
        "hive.conf.dir",
        "hive.home",
        "hive.database",
    }
)
# Settings that Moldau supports only with certain values. Each has its accepted values and the advice for the error
# message.
_FIXED: dict[str, tuple[tuple[str, ...], str]] = {
    "storage.class": (("io.confluent.connect.s3.storage.S3Storage",), "remove it"),
    "schema.compatibility": (("NONE",), "records keep their own schema, and each schema gets its own files; use NONE"),
    "hive.integration": (("false",), "register the table in Hive yourself"),
    "s3.wan.mode": (("false",), "set store.url to the accelerated endpoint, and s3.path.style.access.enabled=false"),
    "s3.schema.partition.affix.type": (("NONE",), "route the records to a topic per schema with a transform"),
    "s3.object.behavior.on.tagging.error": (("ignore", "fail"), "remove it"),
    "report.null.values.to.dlq": (("false",), "use behavior.on.null.values=fail with errors.tolerance=all"),
    "csfle.enabled": (("false",), "use server-side encryption"),
    "mode": (("GENERIC",), "remove it"),
}
_PROVIDER = "s3.credentials.provider."
_PROVIDER_ADVICE = (
    "Moldau does not support this credentials provider; it uses aws.access.key.id and aws.secret.access.key, or else "
    "the AWS_* variables, a web identity token, or the role of the container or instance"
)


class S3Settings(Connector):
    """The settings of the S3 sink. An empty value means the default, as in Confluent's connector."""

    bucket = Setting("s3.bucket.name", str, doc="The bucket, which must exist.")
    region = Setting("s3.region", str, None, doc="The bucket's region. The default is AWS_REGION, or us-east-1.")
    url = Setting("store.url", str, None, doc="The address of a store other than AWS, such as http://minio:9000.")
    path_style = Setting("s3.path.style.access.enabled", bool, True, doc="false puts the bucket into the host name.")
    access_key = Setting(
        "aws.access.key.id", str, None, doc="The access key. Without it, the environment supplies one."
    )
    secret_key = Setting("aws.secret.access.key", Secret, None, doc="The secret of the access key.")
    session_token = Setting("aws.session.token", Secret, None, doc="The token of a temporary access key.")
    encryption = Setting(
        "s3.ssea.name", str, None, allowed=["AES256", "aws:kms", "aws:kms:dsse"], doc="The server-side encryption."
    )
    kms_key = Setting(
        "s3.sse.kms.key.id",
        str,
        None,
        doc="The KMS key for server-side encryption. KMS needs `kms:GenerateDataKey` and `kms:Decrypt`.",
    )
    customer_key = Setting("s3.sse.customer.key", Secret, None, doc="The key for SSE-C, in base64.")
    acl = Setting(
        "s3.acl.canned", str, None, allowed=_ACLS, doc="The canned ACL of the objects. It needs `s3:PutObjectAcl`."
    )
    tagging = Setting(
        "s3.object.tagging",
        bool,
        False,
        doc="Whether objects get the tags `startOffset`, `endOffset` and `recordCount`. Tags need "
        "`s3:PutObjectTagging` and `s3:GetObjectTagging`.",
    )
    tags = Setting("s3.object.tagging.key.value.pairs", list[str], [], doc="Up to 7 more tags, as KEY:VALUE.")
    proxy_url = Setting("s3.proxy.url", str, None, doc="The HTTP proxy.")
    proxy_user = Setting("s3.proxy.user", str, None, doc="The user of the proxy.")
    proxy_password = Setting("s3.proxy.password", Secret, None, doc="The password of the proxy user.")
    timeout_ms = Setting(
        "s3.request.timeout.ms",
        int,
        60_000,
        least=1,
        doc="The time limit of a request. An object is uploaded in one request.",
    )
    threads = Setting(
        "s3.upload.threads",
        int,
        8,
        least=1,
        most=256,
        doc="How many partitions, and how many objects, are written at once.",
    )
    conditional = Setting(
        "s3.conditional.writes", bool, True, doc="Set this to false if the store rejects If-Match on a PUT."
    )
    sends_digest = Setting(
        "s3.send.digest", bool, False, doc="Whether uploads have a checksum even if the store does not ask for one."
    )

    format = Setting("format.class", str, "JsonFormat", allowed=_FORMATS, doc="The format of the values.")
    compression = Setting(
        "s3.compression.type", str, "none", allowed=["none", "gzip"], doc="The compression of JSON and bytes."
    )
    compression_level = Setting("s3.compression.level", int, -1, least=-1, most=9, doc="The level of gzip.")
    parquet_empty_fields = Setting(
        "parquet.empty.fields",
        str,
        None,
        allowed=["keep", "omit"],
        doc="Whether to write a column for a list or object that has no type in a file, such as `[]` or "
        '`{"a": null}`. By default the column is written, with a warning for the first such field. This does not apply '
        "to `{}`, which is written as JSON text.",
    )
    stable_columns = Setting(
        "moldau.stable.columns",
        bool,
        False,
        doc="Whether a column has one type in all Parquet files of a new topic: the type that a captured table or view "
        "declares, or `double` for other whole numbers. Such a table or view is then stored as a history, from which a "
        "query gets the current rows.",
    )
    accepted_columns = Setting(
        "moldau.accepted.columns",
        list[str],
        [],
        doc="The columns, such as `price__decimal4`, that your queries read after a migration of a captured table has "
        "moved values there. Any other such column degrades the connector.",
    )
    parquet_codec = Setting(
        "parquet.codec",
        str,
        "snappy",
        allowed=["none", "uncompressed", "snappy", "gzip", "brotli", "lz4", "zstd"],
        doc="The compression of Parquet files.",
    )
    avro_codec = Setting(
        "avro.codec", str, "null", allowed=["null", "deflate", "snappy", "bzip2"], doc="The compression of Avro files."
    )
    avro_meta_data = Setting("connect.meta.data", bool, True, doc="Whether Avro schemas include Connect's metadata.")
    avro_scrubs = Setting(
        "scrub.invalid.names",
        bool,
        False,
        doc="Whether names that Avro forbids are rewritten, such as `a.b` to `a_b`. The top-level fields of a log "
        "record are always rewritten.",
    )
    avro_enhanced = Setting("enhanced.avro.schema.support", bool, True, doc="Whether Avro schemas keep enums.")
    decimals = Setting(
        "json.decimal.format",
        str,
        "BASE64",
        allowed=["BASE64", "NUMERIC"],
        doc="How decimals with a schema are written in JSON.",
    )
    bytes_extension = Setting("format.bytearray.extension", str, ".bin", doc="The extension for ByteArrayFormat.")
    bytes_separator = Setting(
        "format.bytearray.separator", str, "\\n", doc="The separator that ByteArrayFormat writes after each value."
    )
    null_values = Setting(
        "behavior.on.null.values",
        str,
        "fail",
        allowed=["fail", "ignore", "write"],
        doc="With `fail`, a tombstone is a bad record. `write` stores its key in the tombstone directory. "
        "With the defaults of 0.7, the tombstone after a captured table's delete event is skipped by default.",
    )
    tombstone_directory = Setting("tombstone.encoded.partition", str, "tombstone", doc="The directory of tombstones.")
    stores_keys = Setting(
        "store.kafka.keys", bool, False, doc="Whether each file has a `.keys` file, with the records in the same order."
    )
    stores_headers = Setting(
        "store.kafka.headers",
        bool,
        False,
        doc="Whether each file has a `.headers` file. A header has `key` and `value`; content that is not UTF-8 is in "
        "`base64`.",
    )
    keys_format = Setting("keys.format.class", str, "AvroFormat", allowed=_FORMATS, doc="The format of the keys.")
    headers_format = Setting(
        "headers.format.class", str, "AvroFormat", allowed=_FORMATS[:3], doc="The format of the headers."
    )

    topics_dir = Setting("topics.dir", str, "topics", doc="The prefix of the files. It may be empty.")
    commits_dir = Setting("commits.dir", str, "_moldau", doc="The prefix of commit records and uncommitted files.")
    directory_delimiter = Setting("directory.delim", str, "/", doc="What separates directories.")
    file_delimiter = Setting("file.delim", str, "+", doc="What separates the parts of a file's name.")
    offset_width = Setting(
        "filename.offset.zero.pad.width",
        int,
        10,
        least=0,
        most=30,
        doc="The width to which offsets in file names are padded.",
    )
    partitioner = Setting(
        "partitioner.class", str, _PARTITIONERS[0], allowed=_PARTITIONERS, doc="What decides a record's directory."
    )
    partition_fields = Setting("partition.field.name", list[str], [], doc="The fields of FieldPartitioner.")
    duration_ms = Setting("partition.duration.ms", int, -1, least=-1, doc="The period of TimeBasedPartitioner.")
    path_format = Setting(
        "path.format", str, None, doc="The directories of TimeBasedPartitioner, such as `'dt'=YYYY-MM-dd`."
    )
    locale = Setting("locale", str, "en", doc="The language of month and day names. Only English is supported.")
    timezone_name = Setting(
        "timezone", str, "UTC", doc="The zone of directories, of the rotation schedule, and of times without a zone."
    )
    extractor = Setting(
        "timestamp.extractor",
        str,
        "Wallclock",
        allowed=["Wallclock", "Record", "RecordField"],
        doc="A record's time: when the sink receives it (Wallclock), its Kafka timestamp (Record), or a field "
        "(RecordField).",
    )
    timestamp_field = Setting(
        "timestamp.field",
        str,
        "timestamp",
        doc="The field for RecordField: milliseconds since 1970, ISO 8601 or a timestamp. A number that looks like "
        "seconds causes a warning.",
    )

    flush_size = Setting(
        "flush.size", int, 100_000, least=1, doc="A topic partition's files are written after this many records."
    )
    rotate_ms = Setting(
        "rotate.interval.ms",
        int,
        -1,
        least=-1,
        doc="Files are written when their records' times (`timestamp.extractor`) span this long. -1 is no limit.",
    )
    schedule_ms = Setting(
        "rotate.schedule.interval.ms",
        int,
        -1,
        least=-1,
        doc="Files are written at each multiple of this period since midnight. -1 turns this off.",
    )
    flush_ms = Setting(
        "flush.interval.ms",
        int,
        None,
        least=1,
        doc="The longest that a record is buffered. The default is the longer rotation interval, or at least a minute.",
    )
    buffer_bytes = Setting(
        "buffer.max.bytes",
        int,
        64 << 20,
        least=1,
        most=1 << 30,
        doc="The maximum size of a task's buffered records, uncompressed.",
    )
    open_files = Setting("buffer.max.files", int, 1000, least=1, doc="The limit of open files per task.")

    def __init__(self, name: str, settings: Mapping[str, str]) -> None:
        """Normalize Confluent's settings and parse them. Raise BadSettings with all problems at once."""
        normalized: dict[str, str] = {}
        problems: dict[str, str] = {}
        for key, value in settings.items():
            if key in _WITHOUT_EFFECT or (not value.strip() and key not in ("topics.dir", _SEPARATOR)):
                continue
            if key in _FIXED or key.startswith(_PROVIDER):
                problems |= _unsupported(key, value.strip())
            elif key == _SEPARATOR:  # Escape whitespace, because the settings parser would strip it.
                normalized[key] = re.sub(r"\s", lambda match: f"\\u{ord(match[0]):04x}", value)
            elif key in _CLASSES:
                normalized[key] = _PACKAGE.sub("", value.strip()).removesuffix("TimestampExtractor")
            else:
                normalized[key] = value
        self.sets_null_values = "behavior.on.null.values" in normalized
        with collecting(problems):
            super().__init__(name, normalized)
        if problems:
            raise BadSettings(problems)

    def check(self) -> None:
        """Raise BadSettings if settings are malformed or contradict each other."""
        rules = {
            "s3.bucket.name": (re.fullmatch(r"[\w.-]+", self.bucket), "it must be a bucket's name, without a path"),
            "store.url": (_is_url(self.url), "it must begin with http:// or https://"),
            "s3.proxy.url": (_is_url(self.proxy_url), "it must begin with http:// or https://"),
            "aws.secret.access.key": (
                (self.access_key is None) == (self.secret_key is None),
                "set both aws.access.key.id and aws.secret.access.key, or neither",
            ),
            "aws.session.token": (self.access_key or not self.session_token, "it requires aws.access.key.id"),
            "s3.sse.kms.key.id": (not self.kms_key or self.encryption != "AES256", "it needs s3.ssea.name=aws:kms"),
            "s3.sse.customer.key": (
                not self.customer_key or (not self.kms_key and self.encryption in (None, "AES256")),
                "it cannot be combined with KMS",
            ),
            "s3.object.tagging.key.value.pairs": (
                len(self.tags) <= 7 and all(":" in tag for tag in self.tags),
                "give at most 7 tags, as KEY:VALUE",
            ),
            "behavior.on.null.values": (
                self.null_values != "write" or self.stores_keys,
                "the value write requires store.kafka.keys=true, because a tombstone has only a key",
            ),
            "s3.compression.type": (
                self.compression == "none" or {"JsonFormat", "ByteArrayFormat"} & set(self.formats.values()),
                "it applies only to JSON and bytes; set parquet.codec or avro.codec",
            ),
            "commits.dir": (self.commits_dir.strip("/"), "it must not be the root of the bucket"),
        }
        if problems := {name: why for name, (holds, why) in rules.items() if not holds}:
            raise BadSettings(problems)

    @property
    def formats(self) -> dict[str, str]:
        """The file format for the records' values, and for their keys and headers if they are stored."""
        keys = {"keys": self.keys_format} if self.stores_keys else {}
        return {"values": self.format} | keys | ({"headers": self.headers_format} if self.stores_headers else {})


_SEPARATOR = S3Settings.bytes_separator.name


def _unsupported(name: str, value: str) -> dict[str, str]:
    """Return `{name: problem}` if Moldau does not support this value of the setting, and otherwise `{}`."""
    if name.startswith(_PROVIDER):
        is_included = name == f"{_PROVIDER}class" and value.rpartition(".")[2] in _PROVIDERS
        return {} if is_included else {name: _PROVIDER_ADVICE}
    values, advice = _FIXED[name]
    if value.lower() in (allowed.lower() for allowed in values):
        return {}
    return {name: f"Moldau supports only {' and '.join(values)}; {advice}"}


def _is_url(url: str | None) -> bool:
    try:
        return url is None or (urlsplit(url).scheme in ("http", "https") and bool(urlsplit(url).hostname))
    except ValueError:
        return False
