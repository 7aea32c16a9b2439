"""An Iceberg catalog in SQLite with sinks for its table, and a REST server in front of that catalog."""

from __future__ import annotations

import base64
import json
import ssl
import threading
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

from pyiceberg import exceptions
from pyiceberg.catalog import load_catalog
from pyiceberg.partitioning import PartitionSpec
from pyiceberg.schema import Schema
from pyiceberg.table import CommitTableRequest, Table

from moldau.connect.iceberg.sink import IcebergSink
from moldau.connect.records import SinkRecord, TopicPartition
from tests.support.apps.s3_server import ACCESS_KEY, SECRET_KEY
from tests.support.brokers.ports import free_port

TABLE = "lake.logs"
PLACE = TopicPartition("logs", 0)
TOKEN = "catalog-token"
BASIC_LOGIN = "Basic " + base64.b64encode(b"lake:secret").decode()


def s3_properties(url: str) -> dict[str, str]:
    """Return a catalog's properties for the tests' S3 server. With them, it contacts nothing else."""
    return {
        "s3.endpoint": url,
        "s3.region": "us-east-1",
        "s3.access-key-id": ACCESS_KEY,
        "s3.secret-access-key": SECRET_KEY,
    }


def numbered(numbers: Sequence[int], partition: int = 0) -> list[SinkRecord]:
    return [SinkRecord("logs", partition, number, None, {"n": number}) for number in numbers]


class Lake(ExitStack):
    """A catalog in a folder. Its sinks and its server stop at the end of `with`."""

    def __init__(self, folder: Path, properties: Mapping[str, str] = {}) -> None:
        super().__init__()
        properties = {"uri": f"sqlite:///{folder}/catalog.db", "warehouse": f"file://{folder}", **properties}
        self.catalog = self.enter_context(load_catalog("iceberg", **properties))
        self.settings = {f"iceberg.catalog.{name}": value for name, value in properties.items()}
        self.settings |= {"iceberg.tables": TABLE, "iceberg.tables.auto-create-enabled": "true"}
        self.now_s = 0.0
        # The REST server calls this instead of applying the next commit. It gets a function that applies the commit.
        self.next_commit: Callable[[Callable[[], Any]], Any] | None = None
        self.authorization = f"Bearer {TOKEN}"  # the header that the REST server accepts
        self.failures: list[int] = []  # the statuses with which it answers the next requests
        self.takes_one_snapshot = False  # whether it rejects a request that removes several snapshots

    @property
    def table(self) -> Table:
        return self.catalog.load_table(TABLE)

    def rows(self) -> list[dict[str, Any]]:
        return sorted(self.table.scan().to_arrow().to_pylist(), key=lambda row: row.get("n") or 0)

    def numbers(self) -> list[int]:
        return [row["n"] for row in self.rows()]

    def used_manifests(self) -> set[str]:
        """Return the paths of the manifests and manifest lists that the table's snapshots refer to."""
        table = self.table
        manifests = {manifest.manifest_path for each in table.snapshots() for manifest in each.manifests(table.io)}
        return manifests | {each.manifest_list for each in table.snapshots()}

    def stored_manifests(self) -> set[str]:
        """Return the paths of the manifests and manifest lists in the folder of a local table."""
        folder = Path(self.table.location().removeprefix("file://"))
        return {f"file://{path}" for path in folder.glob("metadata/*.avro")}

    def sink(self, settings: Mapping[str, str] = {}, partition: int = 0, name: str = "lake") -> IcebergSink:
        """Return a started sink that has opened one partition."""
        sink = IcebergSink(name, {**self.settings, **settings})
        sink.clock = lambda: self.now_s
        sink.topic_ids = {"logs": "first"}
        self.callback(sink.stop)
        sink.start()
        sink.open([TopicPartition("logs", partition)])
        return sink

    def serve_rest(self, tls: ssl.SSLContext | None = None) -> None:
        """Make later sinks use the catalog through the REST protocol."""
        handler = type("Handler", (_RestHandler,), {"lake": self})
        server = self.enter_context(ThreadingHTTPServer(("127.0.0.1", free_port()), handler))
        if tls:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        self.callback(server.shutdown)
        self.settings["iceberg.catalog.uri"] = f"{'https' if tls else 'http'}://127.0.0.1:{server.server_port}"
        self.settings["iceberg.catalog.token"] = TOKEN


class _RestHandler(BaseHTTPRequestHandler):
    lake: Lake
    statuses = {
        exceptions.BadRequestError: 400,
        exceptions.UnauthorizedError: 401,
        exceptions.NoSuchTableError: 404,
        exceptions.NoSuchNamespaceError: 404,
        exceptions.CommitFailedException: 409,
        TimeoutError: 504,
    }

    def do_GET(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        if self.lake.failures:
            self.send_error(self.lake.failures.pop(0))
            return
        try:
            response = self._token() if self.path == "/token" else self._response(json.loads(body or "{}"))
            status = 200
        except tuple(self.statuses) as error:
            status = self.statuses[type(error)]
            response = {"error": {"message": str(error), "type": type(error).__name__, "code": status}}
        self.send_response(status)
        self.end_headers()
        self.wfile.write(json.dumps(response).encode())

    def do_POST(self) -> None:
        self.do_GET()

    def _token(self) -> dict[str, Any]:
        """Issue the token that is valid now to the client `lake` with the secret `secret`."""
        if self.headers["Authorization"] != BASIC_LOGIN:
            raise exceptions.UnauthorizedError
        return {"access_token": self.lake.authorization.removeprefix("Bearer "), "expires_in": 3600}

    def _response(self, request: Any) -> Any:
        catalog = self.lake.catalog
        if self.headers["Authorization"] != self.lake.authorization:
            raise exceptions.UnauthorizedError
        match self.path.partition("?")[0].split("/")[2:]:
            case ["config"]:
                return {"defaults": {}, "overrides": {}}
            case ["namespaces"]:
                catalog.create_namespace(tuple(request["namespace"]))
                return request
            case ["namespaces", name]:
                return {"namespace": [name], "properties": catalog.load_namespace_properties(name)}
            case ["namespaces", _, "tables"]:
                spec = PartitionSpec.model_validate(request["partition-spec"])
                schema = Schema.model_validate(request["schema"])
                catalog.create_table(TABLE, schema, partition_spec=spec, properties=request["properties"])
            case _ if request:
                commit = CommitTableRequest.model_validate(request)
                removed = [each for update in request["updates"] for each in update.get("snapshot-ids", ())]
                if self.lake.takes_one_snapshot and len(removed) > 1:
                    raise exceptions.BadRequestError
                hook = self.lake.next_commit or (lambda apply: apply())
                self.lake.next_commit = None
                hook(lambda: catalog.commit_table(self.lake.table, commit.requirements, commit.updates))
        table = self.lake.table
        return {"metadata-location": table.metadata_location, "metadata": json.loads(table.metadata.model_dump_json())}

    def log_message(self, *_: Any) -> None:
        """Keep the tests' output free of requests."""
