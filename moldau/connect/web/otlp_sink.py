"""The `OtlpSink` connector, which exports records as OpenTelemetry logs over HTTP or gRPC.

As the OTLP specification requires, only 429, 502, 503 and 504 are retried. A partial success says how many records the
receiver rejected, but not which. Such a request is never sent again, because the receiver has stored the other records.
"""

from __future__ import annotations

from collections.abc import Sequence
from importlib.util import find_spec

from moldau.connect.otlp_fields import GRPC_EXPORT_METHOD
from moldau.connect.records import Offsets, SinkRecord, TopicPartition
from moldau.connect.runtime.tasks import ConnectorTaskFailed
from moldau.connect.settings import BadSettings, Setting
from moldau.connect.web.base import Item, is_web_page
from moldau.connect.web.endpoint import Endpoint
from moldau.connect.web.http_sink import UrlSink
from moldau.connect.web.otlp_logs import Group, JsonLogs, LogEncoding, ProtobufLogs
from moldau.core.base.extras import install_command
from moldau.core.net.http_client import HttpResponse

_REJECTED = "rejected_log_records"


class OtlpSink(UrlSink):
    """Exports records as OpenTelemetry logs, at least once."""

    url = Setting("otlp.endpoint", str, doc="The receiver's URL. With HTTP, the default path is /v1/logs.")
    wire_format = Setting(
        "otlp.protocol",
        str,
        "http/protobuf",
        allowed=["http/protobuf", "http/json", "grpc"],
        doc="The transport and encoding. Protobuf and gRPC need the extra `otel`.",
    )
    resource = Setting(
        "otlp.resource.attributes",
        list[str],
        [],
        doc="Attributes of the resource, as NAME=VALUE. A record's own attributes take precedence.",
    )

    retryable = frozenset({429, 502, 503, 504})  # as in the OTLP specification

    def check(self) -> None:
        self.use_url(self.url, "otlp.endpoint")
        if self.wire_format == "grpc":
            self._check_grpc()
            self.target = GRPC_EXPORT_METHOD
        elif self.target.partition("?")[0] == "/":
            self.target = f"/v1/logs{self.target[1:]}"
        pairs = [entry.partition("=") for entry in self.resource]
        if not all(name and equals for name, equals, _ in pairs):
            raise BadSettings({"otlp.resource.attributes": "it is not a list of NAME=VALUE"})
        kind = JsonLogs if self.wire_format == "http/json" else ProtobufLogs
        try:
            self._encoding: LogEncoding = kind({name.strip(): value.strip() for name, _, value in pairs})
        except ImportError:
            why = f"use http/json, or install the extra `otel`: {install_command('otel')}"
            raise BadSettings({"otlp.protocol": why}) from None

    def _check_grpc(self) -> None:
        """Raise BadSettings if grpcio is missing, or cannot apply one of the settings."""
        problems = {}
        if find_spec("grpc") is None:
            problems["otlp.protocol"] = f"gRPC needs the extra `otel`: {install_command('otel')}"
        if self.target != "/":
            problems["otlp.endpoint"] = "with gRPC, the URL has no path, as in http://localhost:4317"
        is_changed = {
            "ssl.endpoint.identification.algorithm": not self.identification,
            "ssl.protocol": self.protocol == "TLSv1.2",
            "ssl.enabled.protocols": len(set(self.protocols)) == 1,
        }
        for name in filter(is_changed.get, is_changed):
            problems[name] = "gRPC supports only the default; remove it, or use otlp.protocol=http/protobuf"
        if problems:
            raise BadSettings(problems)

    def _endpoint(self, headers: dict[str, str], secrets: Sequence[str]) -> Endpoint:
        if self.wire_format != "grpc":
            return super()._endpoint(headers, secrets)
        from moldau.connect.web.grpc_endpoint import GrpcEndpoint

        return GrpcEndpoint(self, headers, secrets)

    def open(self, partitions: Sequence[TopicPartition]) -> Offsets:
        if self.counts[_REJECTED] and not self.skips_bad_records:
            # The receiver has rejected records before, and may reject the first record after this restart. Send that
            # record alone. In a larger request, the response would not say which record was rejected, and the record
            # would be lost.
            self.send_next_alone()
        return super().open(partitions)

    def encode(self, record: SinkRecord, part: int) -> tuple[bytes, Group] | None:
        del part
        return None if self.leaves_out(record) else self._encoding.encode(record)

    def send(self, items: Sequence[Item]) -> HttpResponse:
        body = self._encoding.body((item.payload, item.route) for item in items)
        return self.endpoint.request("POST", self.target, body, self._encoding.content_type)

    def accepted(self, items: list[Item], response: HttpResponse) -> tuple[list[Item], str | None]:
        """Process a 2xx response, and report the records that the receiver has rejected.

        A partial success does not say which records it rejects. The request is not sent again, because the receiver has
        kept the other records.
        """
        if is_web_page(response):
            # The page may be a proxy's login page, or the receiver's user interface.
            why = self.endpoint.describe(response)
            raise ConnectorTaskFailed(f"{why}; the response is a web page: check otlp.endpoint. No record was skipped")
        rejected, message = self._encoding.rejection(response.body)
        message = self.endpoint.excerpt(message)
        if rejected <= 0:
            if message:
                self.reminders.warn("%s: %s warns: %s", self.name, self.endpoint.name, message)
            return [], None
        if rejected >= len(items):
            self.counts[_REJECTED] += len(items)
            why = f"{self.endpoint.name} rejects all records of the request: {message}"
            return [left for item in items for left in self.leftover(item, why)], None
        self.counts[_REJECTED] += rejected
        why = f"{self.endpoint.name} rejects {rejected} of {len(items)} log records, without saying which: {message}"
        self.reminders.warn("%s: %s", self.name, why)
        if not self.skips_bad_records:
            self.fail_after_commit(
                f"{why}; the rejected records are among {_offset_ranges(items)}. The others were stored, so a restart "
                "skips these offsets. To keep such requests, use errors.tolerance=all and a dead letter queue"
            )
        elif self.has_dead_letter_topic:
            for item in items:
                item.reject(item.index, why)
        return [], None


def _offset_ranges(items: Sequence[Item]) -> str:
    offsets: dict[TopicPartition, list[int]] = {}
    for item in items:
        offsets.setdefault(item.record.origin, []).append(item.record.offset)
    return ", ".join(f"{topic}-{number} offsets {sent[0]} to {sent[-1]}" for (topic, number), sent in offsets.items())
