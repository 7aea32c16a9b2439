"""The S3 store, with responses that a real server gives only under load or with special settings."""

import base64
import hashlib

import pytest

from moldau.core.base.errors import ConfigError
from moldau.core.base.s3 import md5_header
from moldau.core.log.remote.config import RemoteConfig, endpoint_problem
from moldau.core.log.remote.object_store import Conflict, RemoteError
from moldau.core.services.tiering.s3_store import BucketStore
from moldau.core.services.tiering.store_check import StoreCheck
from tests.support.apps.fake_s3 import FakeS3
from tests.support.apps.s3_server import remote_config
from tests.support.apps.web_server import Reply
from tests.support.brokers.ports import free_port

RETRIES = 3
NEEDS_CHECKSUM = "Content-MD5 OR x-amz-checksum- HTTP header is required with Object Lock"


def error(status, code, message="No.", more=""):
    return Reply(status, f"<Error><Code>{code}</Code><Message>{message}</Message>{more}</Error>".encode())


@pytest.fixture
def server():
    with FakeS3() as running:
        yield running


@pytest.fixture
def pauses():
    return []


@pytest.fixture
def store(server, pauses):
    return BucketStore(remote_config(server.url, retries=RETRIES), pauses.append)


def intercept(server, rule):
    """`rule` may respond in the server's place."""
    respond = server.respond
    server.respond = lambda request: rule(request) or respond(request)


def lose_next_write_response(server, instead, meanwhile=lambda: None):
    respond = server.respond

    def once(request):
        if request.method != "PUT":
            return respond(request)
        server.respond = respond
        respond(request)
        meanwhile()
        return instead

    server.respond = once


@pytest.mark.parametrize(
    "reply",
    [
        error(503, "SlowDown"),
        error(500, "InternalError"),
        error(429, "TooManyRequests"),
        error(400, "RequestTimeout"),
        error(409, "ConditionalRequestConflict"),
        Reply(0),
    ],
    ids=lambda reply: str(reply.status),
)
def test_a_transient_failure_is_retried(server, store, reply):
    server.script += [reply] * RETRIES
    version = store.replace("a.json", b"1", None)
    server.script += [reply] * RETRIES
    assert store.get("a.json") == (b"1", version)


def test_lasting_throttling_ends_the_request_after_growing_pauses(server, store, pauses):
    intercept(server, lambda _: error(503, "SlowDown"))
    with pytest.raises(RemoteError, match=r"cannot write s3://lake/moldau/a: SlowDown: No; .*thread\.pool\.size"):
        store.put("a", b"1")
    assert len(server.requests) == 1 + RETRIES
    assert pauses == sorted(pauses)
    assert pauses[-1] >= 2 * pauses[0] > 0


def test_a_lasting_409_does_not_prove_that_the_object_exists(server, store):
    intercept(server, lambda _: error(409, "ConditionalRequestConflict"))
    with pytest.raises(RemoteError, match="ConditionalRequestConflict") as raised:
        store.replace("a.json", b"1", None)
    assert not isinstance(raised.value, Conflict)


@pytest.mark.parametrize("instead", [Reply(0), Reply(502)])
@pytest.mark.parametrize("exists", [False, True])
def test_a_conditional_write_whose_response_was_lost_succeeds(server, store, instead, exists):
    before = store.replace("a.json", b"1", None) if exists else None
    lose_next_write_response(server, instead)
    version = store.replace("a.json", b"2", before)
    assert store.get("a.json") == (b"2", version)


def test_a_lost_response_does_not_hide_a_later_writer(server, store):
    other = BucketStore(remote_config(server.url))
    lose_next_write_response(server, Reply(0), lambda: other.replace("a.json", b"2", other.get("a.json").version))
    with pytest.raises(Conflict):
        store.replace("a.json", b"1", None)
    assert store.get("a.json").content == b"2"


def test_a_404_for_if_match_is_a_conflict(server, store):
    version = store.replace("a.json", b"1", None)
    intercept(server, lambda request: request.method == "PUT" and error(404, "NoSuchKey"))
    with pytest.raises(Conflict):
        store.replace("a.json", b"2", version)


@pytest.mark.parametrize(
    ("reply", "message"),
    [
        (error(403, "AccessDenied"), "AccessDenied.*s3:ListBucket"),  # also for a missing key, without that permission
        (error(403, "SignatureDoesNotMatch"), "check the credentials"),
        (error(403, "InvalidAccessKeyId"), "check the credentials"),
        (error(403, "RequestTimeTooSkewed"), "clock"),
        (error(403, "InvalidObjectState"), "lifecycle rules"),
        (error(404, "NoSuchBucket"), "create the bucket"),
        (Reply(404, b"<html>no upstream</html>"), "not from an S3 server"),
        (Reply(301), r"s3\.region"),
        (error(400, "AuthorizationHeaderMalformed"), r"s3\.region"),
        (error(501, "NotImplemented"), "conditional writes"),
    ],
)
def test_a_rejection_names_the_next_step_and_is_not_retried(server, store, pauses, reply, message):
    intercept(server, lambda _: reply)
    for send in (lambda: store.get("a"), lambda: store.replace("a", b"1", None), lambda: store.folders("a")):
        with pytest.raises(RemoteError, match=message) as raised:
            send()
        assert not isinstance(raised.value, Conflict)
    assert pauses == []


@pytest.mark.parametrize("message", ["", "The provided token has expired."])
def test_a_token_in_the_response_is_not_shown(server, store, message):
    intercept(server, lambda _: error(400, "ExpiredToken", message, "<Token-0>hush</Token-0>"))
    with pytest.raises(RemoteError, match=r"ExpiredToken.*renew the credentials") as raised:
        store.get("a")
    assert "hush" not in str(raised.value)


def test_an_unreachable_store_names_the_cause():
    store = BucketStore(remote_config(f"http://127.0.0.1:{free_port()}", retries=0))
    with pytest.raises(RemoteError, match=r"Connection refused.*s3\.endpoint"):
        store.get("a")


def test_an_upload_is_read_back_only_if_its_etag_is_not_its_digest(server, store):
    server.script.append(Reply(200, headers={"ETag": '"c4ca4238a0b923820dcc509a6f75849b"'}))
    store.put("a", b"1")
    store.put("b", b"1")
    store.put("c", b"1")
    # The second upload is repeated with a wrong checksum, which this store ignores.
    assert [request.method for request in server.requests] == ["PUT", "PUT", "PUT", "GET", "PUT", "GET"]


def test_an_upload_is_not_read_back_if_the_store_verifies_checksums(server, store):
    def verify(request):
        right = base64.b64encode(hashlib.sha256(request.body).digest()).decode()
        return request.headers.get("x-amz-checksum-sha256", right) != right and error(400, "BadDigest")

    intercept(server, verify)
    store.put("a", b"1")
    store.put("b", b"2")
    assert [request.method for request in server.requests] == ["PUT", "PUT", "GET", "PUT"]
    for request in server.requests[1::2]:  # S3 rejects an x-amz header that is not signed
        assert "x-amz-checksum-sha256" in request.headers["authorization"]


@pytest.mark.slow
@pytest.mark.parametrize("reply", [error(503, "SlowDown"), error(429, "TooManyRequests")], ids=["503", "429"])
def test_a_listing_continues_with_its_throttled_page(server, store, reply):
    page = (
        "<CommonPrefixes><Prefix>moldau/t/a/</Prefix></CommonPrefixes><NextContinuationToken>2</NextContinuationToken>"
    )
    server.script += [Reply(200, f"<ListBucketResult>{page}</ListBucketResult>".encode()), reply]
    server.objects["moldau/t/b/0.log"] = b""
    assert store.folders("t") == ["a", "b"]
    assert ["continuation-token" in request.path for request in server.requests] == [False, True, True]


def test_a_store_that_wants_etags_without_quotes_works_with_the_setting_that_its_error_names(server, store):
    def add_quotes(request):
        if etag := request.headers["If-Match"]:
            request.headers.replace_header("If-Match", f'"{etag}"')

    intercept(server, add_quotes)
    with pytest.raises(RemoteError, match=r"If-Match.*etag\.quotes=false"):
        StoreCheck(store).run()
    StoreCheck(BucketStore(remote_config(server.url, etag_quotes=False))).run()
    assert server.objects == {}


@pytest.mark.parametrize("stored", [{}, {"moldau/a": b"changed"}])
def test_an_upload_that_the_store_has_changed_or_lost_fails(server, store, stored):
    server.objects |= stored
    intercept(server, lambda request: request.method == "PUT" and Reply(200, headers={"ETag": '"other"'}))
    with pytest.raises(RemoteError, match="differs from what was uploaded"):
        store.put("a", b"1")


@pytest.mark.parametrize("knows_sha256", [True, False])
def test_uploads_get_a_checksum_for_object_lock(server, store, knows_sha256):
    def require_checksum(request):
        has_md5 = request.headers["content-md5"] == md5_header(request.body)["content-md5"]
        is_accepted = "x-amz-checksum-sha256" in request.headers if knows_sha256 else has_md5
        return None if request.method != "PUT" or is_accepted else error(400, "InvalidRequest", NEEDS_CHECKSUM)

    intercept(server, require_checksum)
    store.replace("a.json", b"1", None)
    store.put("b", b"2")
    assert server.objects == {"moldau/a.json": b"1", "moldau/b": b"2"}
    assert len(server.requests) - len(server.accepted) == (1 if knows_sha256 else 2)


def test_a_web_page_is_not_an_empty_listing(server, store):
    store.replace("cluster.json", b"{}", None)
    assert BucketStore(remote_config(server.url)).folders("topics") == []
    intercept(server, lambda request: "list-type" in request.path and Reply(200, b"<html>Sign in</html>"))
    for send in (store.folders, store.delete_folder):
        with pytest.raises(RemoteError, match="does not list"):
            send("topics")


def partial_failure(code):
    entry = f"<Error><Key>moldau/a/2</Key><Code>{code}</Code><Message>No.</Message></Error>"
    return Reply(200, f"<DeleteResult><Deleted><Key>moldau/a/1</Key></Deleted>{entry}</DeleteResult>".encode())


def test_a_key_that_a_bulk_delete_may_not_remove_is_reported(server, store):
    server.objects |= {"moldau/a/1": b"", "moldau/a/2": b""}
    intercept(server, lambda request: request.method == "POST" and partial_failure("AccessDenied"))
    with pytest.raises(RemoteError, match=r"cannot delete .*AccessDenied.*s3:DeleteObject"):
        store.delete_folder("a")


def test_a_key_that_a_bulk_delete_failed_to_remove_is_retried(server, store):
    server.objects |= {"moldau/a/1": b"", "moldau/a/2": b""}
    replies = [partial_failure("InternalError")]
    intercept(server, lambda request: request.method == "POST" and replies and replies.pop())
    store.delete_folder("a")
    assert server.objects == {}


@pytest.mark.parametrize("reply", [error(501, "NotImplemented"), error(400, "MalformedXML"), Reply(405)])
def test_a_store_without_bulk_delete_is_asked_for_it_once(server, store, reply):
    server.objects |= {"moldau/a/1": b"", "moldau/a/2": b"", "moldau/b/1": b"", "moldau/c/1": b""}
    intercept(server, lambda request: request.method == "POST" and reply)
    store.delete_folder("a")
    store.delete_folder("b")
    assert list(server.objects) == ["moldau/c/1"]
    assert [request.method for request in server.requests].count("POST") == 1


@pytest.mark.parametrize("endpoint", ["127.0.0.1:9000", "http://", "http://a b", "http://a:99999", "http://me:hush@a"])
def test_a_malformed_endpoint_is_rejected(endpoint):
    assert "must be https://HOST" in endpoint_problem(endpoint)


def test_a_password_in_the_endpoint_is_not_shown():
    for use in (RemoteConfig.check, BucketStore):
        with pytest.raises(ConfigError, match="without credentials") as raised:
            use(remote_config("http://me:hush@127.0.0.1:1"))
        assert "hush" not in str(raised.value)


@pytest.mark.parametrize("url", ["s3://a b/c", "s3://a/b//c", "s3://a/b/../c", "s3://a/b%0A", "s3://me:hush@a/b"])
def test_a_url_that_s3_cannot_address_is_rejected(url):
    with pytest.raises(ConfigError, match=r"^moldau\.remote\.storage\.url must") as raised:
        remote_config("http://127.0.0.1:1", url).check()
    assert "hush" not in str(raised.value)
