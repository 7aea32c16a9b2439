"""What tiered storage needs from every object store: a folder, our fake of S3, and a real S3 server."""

import hashlib
import threading
from concurrent.futures import ThreadPoolExecutor
from uuid import uuid4

import pytest

from moldau.core.log.remote.object_store import Conflict, RemoteError
from moldau.core.services.tiering.folder_store import FolderStore
from moldau.core.services.tiering.s3_store import BucketStore
from moldau.core.services.tiering.store_check import StoreCheck
from tests.support.apps.fake_s3 import FakeS3
from tests.support.apps.s3_server import BUCKET, KMS_KEY, SECRET_KEY, S3Server, remote_config
from tests.support.scale import only_in_prove

KEY = "topics/logs/id/0/manifest.json"
MORE_THAN_A_PAGE = 1003
WRITERS = 8
REAL_BUCKETS = [pytest.param(kind, marks=pytest.mark.external) for kind in ("s3-kms", "s3-locked")]


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with S3Server(tmp_path_factory.mktemp("s3")) as running:
        yield running


@pytest.fixture(scope="module")
def fake_server():
    with FakeS3() as running:
        yield running


def use_kms(monkeypatch):
    monkeypatch.setenv("AWS_SERVER_SIDE_ENCRYPTION", "aws:kms")
    monkeypatch.setenv("AWS_SSE_KMS_KEY_ID", KMS_KEY)


@pytest.fixture(params=["folder", "fake-s3", *REAL_BUCKETS, *only_in_prove("s3")])
def open_store(request, tmp_path, monkeypatch):
    """Opens a client for a prefix. All clients of a test share one folder or bucket."""
    if request.param == "folder":
        return lambda prefix="moldau": FolderStore(f"{tmp_path}/{prefix}")
    if request.param == "s3-kms":
        use_kms(monkeypatch)
    server = request.getfixturevalue("fake_server" if request.param == "fake-s3" else "server")
    bucket = BUCKET
    if request.param == "s3-locked":
        server.create_locked_bucket(bucket := str(uuid4()))
    endpoint = server.url
    home = f"s3://{bucket}/{uuid4()}"
    return lambda prefix="moldau": BucketStore(remote_config(endpoint, f"{home}/{prefix}"))


@pytest.fixture
def store(open_store):
    return open_store()


@pytest.fixture
def unlists_folders(request):
    """In a versioned bucket, MinIO lists a deleted folder until its old versions have expired."""
    return request.node.callspec.params["open_store"] != "s3-locked"


def test_it_passes_the_check_at_the_start(store):
    StoreCheck(store).run()


def test_a_new_prefix_is_empty(store):
    store.delete_folder("topics/logs")
    assert (store.get(KEY), store.folders("topics")) == (None, [])


@pytest.mark.slow
@pytest.mark.parametrize("size", [0, 1, 6 * 2**20])
def test_an_object_is_read_as_it_was_written_last(store, size):
    content = (bytes(range(256)) * (size // 256 + 1))[:size]
    store.put("a/0.log", b"an earlier attempt")
    store.put("a/0.log", content)
    assert store.get("a/0.log").content == content


@pytest.mark.essential
@pytest.mark.parametrize("name", ["a.b", "a..b", "...", ".a", "a.", "_a_", "-a", "-", "a.json", "a.lock", "a.tmp"])
def test_every_topic_name_is_a_folder(store, name, unlists_folders):
    store.put(f"topics/{name}/-_id/0.log", b"records")
    assert (store.folders("topics"), store.folders(f"topics/{name}")) == ([name], ["-_id"])
    assert store.get(f"topics/{name}/-_id/0.log").content == b"records"
    store.delete_folder(f"topics/{name}/-_id")
    assert store.get(f"topics/{name}/-_id/0.log") is None
    if unlists_folders:
        assert store.folders("topics") == []


@pytest.mark.parametrize("prefix", ["two words", "größe", "a+b=c&d", "a~b[1]"])
def test_a_prefix_may_have_special_characters(open_store, prefix):
    store = open_store(prefix)
    store.put("topics/a/0.log", b"records")
    assert store.folders("topics") == ["a"]
    store.delete_folder("topics/a")
    assert store.get("topics/a/0.log") is None


def test_only_the_folders_directly_below_are_listed(store):
    for key in ("p/1/manifest.json", "p/1/a/0.log", "p/1/a/1.log", "p/1/b/c/0.log", "p/10/d/0.log"):
        store.put(key, b"x")
    assert sorted(store.folders("p/1")) == ["a", "b"]


def test_a_deletion_spares_names_that_begin_alike(open_store):
    store = open_store("moldau")
    neighbour = open_store("moldau2")
    kept = ["p/10/0.log", "p/1-/0.log", "p/1.json"]
    for key in (*kept, "p/1/0.log", "p/1/a/0.log"):
        store.put(key, b"x")
    neighbour.put("p/1/0.log", b"x")
    store.delete_folder("p/1")
    assert [key for key in (*kept, "p/1/0.log", "p/1/a/0.log") if store.get(key)] == kept
    assert neighbour.get("p/1/0.log") is not None


@pytest.mark.slow
def test_listing_and_deletion_continue_after_the_first_page(store, unlists_folders, request, monkeypatch):
    count = MORE_THAN_A_PAGE
    if request.node.callspec.params["open_store"] in ("folder", "fake-s3"):  # only a real server has pages of its own
        monkeypatch.setattr("moldau.core.services.tiering.s3_store.DELETE_KEYS_MAX", 10)
        count = 23
    names = [f"{number:04d}" for number in range(count)]
    with ThreadPoolExecutor(WRITERS) as pool:
        list(pool.map(lambda name: store.put(f"t/p/{name}/0.log", b"x"), names))
    assert sorted(store.folders("t/p")) == names
    store.delete_folder("t/p")
    assert [name for name in names if store.get(f"t/p/{name}/0.log")] == []
    if unlists_folders:
        assert (store.folders("t/p"), store.folders("t")) == ([], [])


def test_a_replacement_needs_the_current_version(store):
    first = store.replace(KEY, b"1", None)
    assert store.get(KEY) == (b"1", first)
    second = store.replace(KEY, b"2", first)
    for outdated in (None, first):
        with pytest.raises(Conflict):
            store.replace(KEY, b"3", outdated)
    assert store.get(KEY) == (b"2", second)


def test_a_second_creation_conflicts_even_with_the_same_content(store):
    store.replace(KEY, b"1", None)
    with pytest.raises(Conflict):
        store.replace(KEY, b"1", None)


def test_a_deleted_object_is_not_replaced(store):
    version = store.replace(KEY, b"1", None)
    store.delete_folder("topics/logs/id")
    with pytest.raises(Conflict):
        store.replace(KEY, b"2", version)
    assert store.get(KEY) is None
    store.replace(KEY, b"3", None)
    assert store.get(KEY).content == b"3"


def test_one_of_several_racing_writers_wins(open_store):
    stores = [open_store() for _ in range(WRITERS)]
    barrier = threading.Barrier(WRITERS)

    def write(store, content, version):
        barrier.wait()
        try:
            return content, store.replace(KEY, content, version)
        except Conflict:
            return None

    version = None
    with ThreadPoolExecutor(WRITERS) as pool:
        for turn in range(4):
            contents = [b"%d-%d" % (turn, writer) for writer in range(WRITERS)]
            winners = list(filter(None, pool.map(write, stores, contents, [version] * WRITERS)))
            assert winners == [stores[0].get(KEY)]
            version = winners[0][1]


def each_request(store):
    return [
        lambda: store.get(KEY),
        lambda: store.put(KEY, b"x"),
        lambda: store.replace(KEY, b"x", None),
        lambda: store.replace(KEY, b"x", '"1"'),
        lambda: store.folders("topics"),
        lambda: store.delete_folder("topics/logs"),
    ]


def test_an_unusable_folder_is_not_taken_for_an_empty_one(tmp_path):
    (tmp_path / "file").touch()
    for send in each_request(FolderStore(f"{tmp_path}/file")):
        with pytest.raises(RemoteError, match=r"check the folder in moldau\.remote\.storage\.url"):
            send()


@pytest.mark.external
@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"url": "s3://absent/moldau"}, "NoSuchBucket.*create the bucket"),
        ({"secret_key": f"{SECRET_KEY}-wrong"}, "SignatureDoesNotMatch.*check the credentials"),
        ({"access_key": "nobody"}, "InvalidAccessKeyId.*check the credentials"),
    ],
)
def test_an_unusable_bucket_is_not_taken_for_an_empty_one(server, settings, message):
    for send in each_request(BucketStore(remote_config(server.url, **settings))):
        with pytest.raises(RemoteError, match=message) as raised:
            send()
        assert not isinstance(raised.value, Conflict)
        assert SECRET_KEY not in str(raised.value)


@pytest.mark.external
def test_an_etag_is_the_md5_digest_only_without_kms(server, monkeypatch):
    digest = f'"{hashlib.md5(b"x", usedforsecurity=False).hexdigest()}"'
    assert BucketStore(remote_config(server.url)).replace("plain.json", b"x", None) == digest
    use_kms(monkeypatch)
    assert BucketStore(remote_config(server.url)).replace("kms.json", b"x", None) != digest


@pytest.mark.external
def test_only_the_first_upload_is_read_back_with_kms(server, monkeypatch):
    use_kms(monkeypatch)
    store = BucketStore(remote_config(server.url))
    store.put("first", b"1")
    monkeypatch.setattr(store, "get", pytest.fail)
    store.put("second", b"2")
