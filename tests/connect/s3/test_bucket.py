"""The requests of the real client: to a server of this file, and to MinIO."""

from __future__ import annotations

import base64
import hashlib
import threading
from collections.abc import Callable, Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

import pytest
from obstore.store import MemoryStore

from moldau.connect.s3.bucket import Bucket, open_bucket
from moldau.connect.s3.errors import Conflict, StoreRejected, StoreUnavailable
from moldau.connect.s3.sink import S3Sink
from tests.support.apps.fake_s3 import FakeS3
from tests.support.apps.s3_memory import PLACE, drain, objects, records_of, rows
from tests.support.apps.s3_server import ACCESS_KEY, KMS_KEY, S3Server, client_for, settings_for
from tests.support.apps.web_server import Reply, Request
from tests.support.brokers.ports import free_port
from tests.support.scale import prove_after_first, slow_after_first


class Responder(ThreadingHTTPServer):
    """Gives every request the same response."""

    status = 200
    code = ""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.requests: list[dict[str, str]] = []

    def bucket(self, settings: dict[str, str]) -> Bucket:
        return open_bucket(S3Sink("lake", {**settings_for(f"http://127.0.0.1:{self.server_port}"), **settings}))


class Handler(BaseHTTPRequestHandler):
    server: Responder

    def do_PUT(self) -> None:
        self.rfile.read(int(self.headers.get("content-length", 0)))
        self.server.requests.append({"path": self.path, **self.headers})
        body = f"<Error><Code>{self.server.code}</Code><Message>Why.</Message></Error>" if self.server.code else ""
        self.send_response(self.server.status)
        self.send_header("ETag", '"1"')
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body.encode())

    def log_message(self, format: str, *args: Any) -> None:
        pass


@pytest.fixture
def responder() -> Iterator[Responder]:
    with Responder() as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield server
        server.shutdown()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("status", "code", "error", "text"),
    [
        (503, "SlowDown", StoreUnavailable, "SlowDown"),
        (400, "RequestTimeout", StoreUnavailable, "RequestTimeout"),
        (409, "ConditionalRequestConflict", Conflict, "same time"),
        (412, "PreconditionFailed", Conflict, "same time"),
        (400, "InvalidArgument", StoreRejected, "InvalidArgument"),
        (403, "AccessDenied", StoreRejected, "s3:PutObject"),
        (404, "NoSuchBucket", StoreRejected, "does not exist"),
        (301, "PermanentRedirect", StoreRejected, "s3.region"),
        (501, "NotImplemented", StoreRejected, "s3.conditional.writes"),
    ],
)
def test_s3_error_responses_map_to_store_errors(
    responder: Responder, status: int, code: str, error: type[Exception], text: str
) -> None:
    responder.status = status
    responder.code = code
    with pytest.raises(error, match=text):
        responder.bucket({}).replace("a", b"", None)
    assert len(responder.requests) == 1


def test_headers_come_from_the_settings_alone(responder: Responder, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("AWS_SESSION_TOKEN", "other")
    monkeypatch.setenv("AWS_ENDPOINT_URL_S3", f"http://127.0.0.1:{responder.server_port}/other")
    bucket = responder.bucket({"s3.acl.canned": "private", "s3.sse.kms.key.id": "key", "s3.region": "eu-west-1"})
    bucket.put("a", b"", {"k": "v"})
    bucket.copy("a", "b")
    assert [each["path"] for each in responder.requests] == ["/lake/a", "/lake/b"]
    assert responder.requests[0]["x-amz-tagging"] == "k=v"
    for request in responder.requests:
        assert (request["x-amz-acl"], request["x-amz-server-side-encryption-aws-kms-key-id"]) == ("private", "key")
        assert all(part in request["authorization"] for part in (ACCESS_KEY, "eu-west-1", "x-amz-acl"))
        assert "x-amz-security-token" not in request


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[S3Server]:
    with S3Server(tmp_path_factory.mktemp("s3")) as running:
        yield running


@pytest.mark.parametrize("kind", ["memory", pytest.param("real", marks=pytest.mark.external)])
def test_buckets_provide_the_operations_that_commits_rely_on(kind: str, request: pytest.FixtureRequest) -> None:
    memory = MemoryStore()

    def connected() -> Bucket:
        if kind == "memory":
            return Bucket(memory, "lake")
        return open_bucket(S3Sink("lake", request.getfixturevalue("server").settings))

    bucket = connected()
    key = "contract/a=%2F%C3%A9/b+0"
    assert (bucket.get(key), bucket.size(key), bucket.copy(key, "contract/c")) == (None, None, False)
    bucket.replace(key, b"1", None)
    first = bucket.get(key)
    bucket.replace(key, b"22", first)
    for stale in (None, first):
        with pytest.raises(Conflict):
            connected().replace(key, b"3", stale)  # MinIO closes the connection after it
    assert bucket.copy(key, f"{key}c")
    for _ in range(2):
        bucket.delete(key)
    assert (bucket.keys("contract"), bucket.size(f"{key}c"), bucket.keys("contrac")) == ([f"{key}c"], 2, [])


@pytest.mark.external
@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("s3.ssea.name", "AES256"),
        ("s3.sse.kms.key.id", KMS_KEY),
        ("s3.object.tagging", "true"),
        ("s3.acl.canned", "private"),
        ("s3.conditional.writes", "false"),
    ],
)
def test_storage_options_work_on_a_real_server(server: S3Server, name: str, value: str) -> None:
    by_field = {"partitioner.class": "FieldPartitioner", "partition.field.name": "a"}
    sink = S3Sink("lake", {**server.settings, **by_field, "topics.dir": name, name: value})
    values = [{"a": "../ +é"}, {"a": "é" * 300}]
    sink.start()
    sink.open([PLACE])
    drain(sink, records_of(values))
    sink.change_offsets(None)
    assert sink.open([PLACE]) == {}
    sink.stop()
    assert sorted(rows(objects(server.client, name)), key=str) == values


@pytest.mark.external
@pytest.mark.parametrize(
    ("name", "text"), [("s3.bucket.name", "does not exist"), ("aws.secret.access.key", "check the credentials")]
)
def test_a_wrong_bucket_or_secret_is_explained_by_a_real_server(server: S3Server, name: str, text: str) -> None:
    sink = S3Sink("lake", {**server.settings, name: "wrong"})
    sink.start()
    with pytest.raises(StoreRejected, match=text):
        sink.open([PLACE])
    sink.stop()


def test_a_gateways_404_during_a_commit_loses_nothing() -> None:
    """A proxy such as Traefik responds so while the store restarts. It does not mean that an object is missing."""

    def run(count: int | None = None) -> None:
        sink = S3Sink("lake", settings_for(store.url))
        sink.start()
        try:
            offset = sink.open([PLACE]).get(PLACE, 0)
            drain(sink, records_of([1, 2])[offset:][:count])
        finally:
            sink.stop()

    with FakeS3() as store:
        respond = store.respond
        down = []

        def gateway(request: Request) -> Reply:
            if down or "x-amz-copy-source" in request.headers:
                down.append(request)
                return Reply(404, b"404 page not found")
            return respond(request)

        store.respond = gateway
        with pytest.raises(StoreRejected, match=r"404.*check store\.url"):
            run(1)
        store.respond = respond
        run()
        assert rows(objects(client_for(store.url))) == [1, 2]


def run_twice(settings: dict[str, str]) -> None:
    """Two tasks in a row store the values 1 and 2."""
    for offset in range(2):
        sink = S3Sink("lake", settings)
        sink.start()
        try:
            assert sink.open([PLACE]).get(PLACE, 0) == offset
            drain(sink, records_of([offset + 1], offset))
        finally:
            sink.stop()


def s3_error(status: int, code: str, message: str = "") -> Reply:
    return Reply(status, f"<Error><Code>{code}</Code><Message>{message}</Message></Error>".encode())


def is_upload(request: Request) -> bool:
    return request.method == "PUT" and "x-amz-copy-source" not in request.headers


def has_digest(request: Request, header: str, algorithm: str) -> bool:
    return request.headers[header] == base64.b64encode(hashlib.new(algorithm, request.body).digest()).decode()


def needs_length(request: Request) -> Reply | None:
    is_missing = request.method in ("PUT", "DELETE") and "Content-Length" not in request.headers
    return s3_error(411, "MissingContentLength") if is_missing else None


def needs_checksum(request: Request) -> Reply | None:
    is_missing = is_upload(request) and not has_digest(request, "x-amz-checksum-sha256", "sha256")
    return s3_error(400, "InvalidRequest", "Content-MD5 or a checksum is required") if is_missing else None


def needs_md5(request: Request) -> Reply | None:
    is_missing = is_upload(request) and not has_digest(request, "Content-MD5", "md5")
    return s3_error(400, "MissingContentMD5") if is_missing else None


def lacks_checksums(request: Request) -> Reply | None:
    has_one = any(name.startswith("x-amz-checksum") for name in request.headers)
    return s3_error(501, "NotImplemented", "A header is not implemented") if has_one else None


@pytest.mark.parametrize("more", prove_after_first([{}, {"s3.send.digest": "true", "s3.acl.canned": "private"}]))
@pytest.mark.parametrize("rule", slow_after_first([needs_length, needs_checksum, needs_md5, lacks_checksums]))
def test_a_strict_store_takes_every_request(rule: Callable[[Request], Reply | None], more: dict[str, str]) -> None:
    with FakeS3() as store:
        respond = store.respond
        store.respond = lambda request: rule(request) or respond(request)
        run_twice(settings_for(store.url) | more)
        assert rows(objects(client_for(store.url))) == [1, 2]
        assert not [key for key in store.objects if "/staged/" in key]


@pytest.mark.parametrize("sends", [True, False])
def test_uploads_have_a_checksum_on_request(sends: bool) -> None:
    with FakeS3() as store:
        run_twice(settings_for(store.url) | {"s3.send.digest": str(sends)})
    assert {has_digest(each, "x-amz-checksum-sha256", "sha256") for each in filter(is_upload, store.requests)} == {
        sends
    }


@pytest.mark.parametrize(
    "refusal", [s3_error(403, "AccessDenied"), s3_error(400, "ObjectLocked"), s3_error(409, "Locked")]
)
def test_staged_files_that_cannot_be_deleted_stop_nothing(refusal: Reply, caplog: pytest.LogCaptureFixture) -> None:
    with FakeS3() as store:
        respond = store.respond
        store.respond = lambda request: refusal if request.method == "DELETE" else respond(request)
        run_twice(settings_for(store.url))
        assert rows(objects(client_for(store.url))) == [1, 2]
    assert sum("x-amz-copy-source" in request.headers for request in store.requests) == 2
    assert "tries to delete the staged files again" in caplog.text


@pytest.mark.external
@pytest.mark.parametrize("sends_digest", ["true", "false"])
def test_the_sink_writes_to_a_bucket_with_object_lock(server: S3Server, sends_digest: str) -> None:
    server.create_locked_bucket(bucket := f"locked-{sends_digest}")
    settings = server.settings | {"s3.bucket.name": bucket, "s3.send.digest": sends_digest}
    run_twice(settings)
    reader = open_bucket(S3Sink("lake", settings))
    assert [version and version.content for version in map(reader.get, reader.keys("topics"))] == [b"1\n", b"2\n"]
    assert len(reader.keys("_moldau")) == 1


def test_a_web_page_is_no_empty_listing() -> None:
    with FakeS3() as store:
        respond = store.respond
        store.respond = lambda each: Reply(200, b"<html>Sign in</html>") if "list-type" in each.path else respond(each)
        sink = S3Sink("lake", {**settings_for(store.url), "s3.upload.threads": "1"})
        sink.start()
        with pytest.raises(StoreUnavailable, match="does not list"):
            sink.open([PLACE])


def test_a_failed_connection_names_its_cause() -> None:
    bucket = open_bucket(S3Sink("lake", settings_for(f"http://127.0.0.1:{free_port()}")))
    with pytest.raises(StoreUnavailable, match="Connection refused"):
        bucket.get("key")
