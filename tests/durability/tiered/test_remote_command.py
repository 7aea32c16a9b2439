"""`moldau remote` and the offline tools, on the bucket and the directory of a cluster that has stopped."""

import base64
import json
import shlex
import shutil

import pytest
from google_crc32c import value as crc32c
from msgspec.structs import replace

from moldau.cli.common.errors import Exit
from moldau.cli.main import run
from moldau.core.log.remote.manifest import IndexCopy, Manifest, RemoteRun, decode, encode, run_piece
from moldau.core.offline.topic_reader import stored_layout
from tests.support.brokers.ports import refusing_port
from tests.support.brokers.threaded_broker import ThreadedBroker, ThreadedCluster
from tests.support.cli.commands import Commands
from tests.support.waiting import wait_until
from tests.support.wire.topic_admin import make_topic
from tests.support.workloads.tiered_topic import TIERED, TieredTopic, objects, tiered_settings

pytestmark = pytest.mark.slow

KEYS = {"moldau.remote.storage.keys": f"first:{base64.b64encode(bytes(32)).decode()}"}


@pytest.fixture(scope="module")
def original(tmp_path_factory):
    """Offsets 50 to 299 of logs-0 are only remote, and logs-1 is empty."""
    home = tmp_path_factory.mktemp("original")
    with ThreadedBroker(home / "node", tiered_settings(home / "archive") | KEYS) as broker:
        configs = {**TIERED, "leader.replication.throttled.replicas": "0:1", "max.message.bytes": "5000"}
        make_topic(broker.bootstrap, "logs", partitions=2, configs=configs)
        topic = TieredTopic(broker.bootstrap)
        topic.write(range(300))
        topic.wait_remote(300)
        assert run(["topic", "trim", "logs:0", "--before", "50", "--yes", "-b", broker.bootstrap]) == Exit.OK
        (manifest,) = home.glob("archive/topics/logs/*/0/manifest.json")
        wait_until(lambda: '"start_offset":50' in manifest.read_text(), "the manifest is trimmed")
        broker.stop()
        yield broker


@pytest.fixture
def folder(original, tmp_path):
    return shutil.copytree(original.directory.parent / "archive", tmp_path / "archive")


@pytest.fixture
def bucket(folder):
    """The options that name it."""
    path = folder.with_name("server.properties")
    path.write_text("".join(f"{name}={value}\n" for name, value in (tiered_settings(folder) | KEYS).items()))
    return f"-c {path}"


@pytest.fixture
def offline(capsys, monkeypatch):
    def call(line, expected=Exit.OK):
        capsys.readouterr()
        code = run(shlex.split(line))
        printed = capsys.readouterr()
        assert code == expected, printed
        return printed

    with refusing_port() as port:
        monkeypatch.setenv("MOLDAU_BOOTSTRAP", f"127.0.0.1:{port}")
        yield call


def contents(folder):
    return {path: path.read_bytes() for path in objects(folder)}


def test_the_list_shows_offsets_keys_and_the_owner(folder, bucket, offline):
    first, second = json.loads(offline(f"remote list {bucket} --output json").out)
    assert (first["start"], first["end"], first["keys"], first["kept"]) == (50, 300, ["first"], 0)
    assert first["bytes"] > 250 * 120
    assert first["cluster_id"] == json.loads((folder / "cluster.json").read_text())["content"]["cluster_id"]
    assert (second["partition"], second["end"], second["bytes"]) == (1, 0, 0)
    assert "has no topic log" in offline(f"remote list log {bucket}", Exit.NOT_FOUND).err
    wrong = f"remote verify -X moldau.remote.storage.url=file://{folder}/topics"
    assert "no cluster has written" in offline(wrong, Exit.NOT_FOUND).err


@pytest.mark.parametrize("victim", [".log", "index.json", "producers.snapshot", "manifest.json"])
def test_verify_names_a_changed_or_missing_object(folder, bucket, offline, victim):
    offline(f"remote verify {bucket}")
    path = max(path for path in objects(folder) if path.name.endswith(victim))
    path.write_bytes(path.read_bytes()[:-3])
    assert str(path.relative_to(folder)) in offline(f"remote verify logs {bucket}", Exit.CHECK_FAILED).err
    path.unlink()
    assert f"{path.relative_to(folder)} is missing" in offline(f"remote verify {bucket}", Exit.CHECK_FAILED).err


def test_verify_checks_the_stream_index(folder, bucket, offline):
    (path,) = folder.glob("topics/logs/*/0/manifest.json")
    index = IndexCopy(
        "id", 0, (RemoteRun(name="run", base_offset=0, end_offset=300, floor=0, size=5, checksums=(crc32c(b"piece"),)),)
    )
    path.write_bytes(encode(replace(decode(path.read_bytes(), Manifest, ""), stream_indexes=(index,))))
    (piece := path.parent / "run" / run_piece(0)).parent.mkdir()
    piece.write_bytes(b"piece")
    offline(f"remote verify {bucket}")
    piece.write_bytes(b"other")
    assert "the stream index" in offline(f"remote verify {bucket}", Exit.CHECK_FAILED).err


def test_verify_compares_an_incomplete_copy_with_the_logs_of_the_cluster(tmp_path, original, folder, bucket, capsys):
    shutil.copytree(original.data_dir, tmp_path / "node" / original.data_dir.name)
    copy = shutil.copytree(folder, tmp_path / "copy")
    verify = f"remote verify {bucket} -X moldau.remote.storage.url=file://{copy}"
    (path,) = copy.glob("topics/logs/*/0/manifest.json")
    stored = path.parent.parent
    manifest = decode(path.read_bytes(), Manifest, "")
    *earlier, last = manifest.segments
    with ThreadedBroker(tmp_path / "node", tiered_settings(folder) | KEYS) as broker:
        moldau = Commands(broker.bootstrap, capsys)
        TieredTopic(broker.bootstrap).wait_remote(300)
        assert moldau(verify) == ""
        path.write_bytes(encode(replace(manifest, segments=tuple(earlier))))
        shutil.rmtree(path.parent / last.name)
        assert f"does not list offsets {last.base_offset} to 299" in moldau(verify, Exit.CHECK_FAILED)
        stored.rename(stored.with_name("A" * 22))
        printed = moldau(verify, Exit.CHECK_FAILED)
        assert f"the bucket has no folder for its id {stored.name}" in printed
        assert "not compared with the brokers' logs: logs-0, logs-1" in printed
        assert "does not list" not in printed


def test_a_new_cluster_restores_a_topic_and_writes_only_after_a_takeover(tmp_path, folder, bucket, capsys):
    before = contents(folder)
    with ThreadedCluster(tmp_path / "new", tiered_settings(folder) | KEYS) as cluster:
        moldau = Commands(cluster.bootstrap, capsys)
        topic = TieredTopic(cluster.bootstrap)
        rows = moldau.json(f"remote restore logs -r 3 {bucket}")
        assert [(row["start"], row["end"]) for row in rows] == [(50, 300), (0, 0)]
        assert (moldau.err.count("warning"), "has a new id, so SQL" in moldau.err) == (1, True)
        takeover = moldau.err.rpartition("`moldau ")[2].partition("`")[0]
        assert "already created" in moldau(f"remote restore logs {bucket}")
        described = moldau.json("topic describe logs")
        assert (described["replication_factor"], described["configs"]["max.message.bytes"]) == (3, "5000")
        assert "leader.replication.throttled.replicas" not in described["configs"]
        topic.write(range(300, 400))
        assert topic.read() == list(range(50, 400))
        assert contents(folder) == before
        moldau(takeover)
        topic.wait_remote(400)
        assert topic.read() == list(range(50, 400))
        assert [row["end"] for row in moldau.json(f"remote restore logs {bucket}")] == [400, 0]
        assert [row["compared"] for row in moldau.json(f"remote verify {bucket}")] == [True, True]


def test_a_restore_stops_for_a_manifest_that_is_missing_or_an_ambiguous_name(tmp_path, folder, bucket, capsys):
    (stored,) = (folder / "topics" / "logs").iterdir()
    shutil.rmtree(shutil.copytree(stored, stored.with_name("A" * 22)) / "1")
    with ThreadedBroker(tmp_path / "new", tiered_settings(folder) | KEYS) as broker:
        moldau = Commands(broker.bootstrap, capsys)
        assert "--id" in moldau(f"remote restore logs {bucket}", Exit.USAGE)
        assert "1/manifest.json is missing" in moldau(f"remote restore logs --id {'A' * 22} {bucket}", Exit.ERROR)
        moldau("topic create logs")
        restore = f"remote restore logs --id={stored.name} {bucket}"
        assert "moldau topic delete logs`" in moldau(restore, Exit.ERROR)
        moldau("topic delete logs --yes")
        assert moldau.json(restore)[0]["end"] == 300


def test_a_restore_warns_of_the_new_clusters_retention_and_asks_if_it_applies_at_once(tmp_path, folder, bucket, capsys):
    with ThreadedBroker(tmp_path / "new", tiered_settings(folder) | KEYS | {"log.retention.ms": "60000"}) as broker:
        moldau = Commands(broker.bootstrap, capsys)
        warning = moldau(f"remote restore logs {bucket}")
        assert "delete up to 250 records once this cluster owns the prefix" in warning
        moldau("topic delete logs --yes")
        wait_until(lambda: "stay in the store" in broker.log_tail(200), "the objects are left alone")
        claim = folder / "cluster.json"
        owner = json.loads(claim.read_text())["content"]
        moldau(
            f"cluster alter --default --set moldau.remote.storage.takeover={owner['cluster_id']}.{owner['generation']}"
        )
        wait_until(lambda: json.loads(claim.read_text())["content"]["replaces"], "the prefix is taken over")
        assert "250 records at once" in moldau(f"remote restore logs {bucket}", Exit.USAGE)
        moldau(f"remote restore logs --set retention.ms=-1 {bucket}")
        assert TieredTopic(broker.bootstrap).read() == list(range(50, 300))
        broker.stop()
    # A topic that is created from its local records must not adopt the remote ones.
    assert {name for name in stored_layout("logs", [str(broker.data_dir)]).configs if "remote" in name} == {
        "remote.storage.enable"
    }


@pytest.mark.parametrize("has_bucket", [False, True])
def test_a_restore_fails_if_the_brokers_lack_the_bucket_or_its_keys(tmp_path, folder, bucket, capsys, has_bucket):
    with ThreadedBroker(tmp_path / "new", tiered_settings(folder if has_bucket else tmp_path / "other")) as broker:
        moldau = Commands(broker.bootstrap, capsys)
        line = f"remote restore logs --wait 3 --timeout 2 {bucket}"
        if has_bucket:
            assert "has no key first" in moldau(line, Exit.CHECK_FAILED)
        else:
            assert "lack their remote records: 0" in moldau(line, Exit.TIMEOUT)


def test_a_backup_and_its_records_say_what_is_only_remote(tmp_path, original, offline):
    backup = tmp_path / "backup"
    printed = offline(f"backup {backup} --data-dir {original.data_dir} --output json")
    assert "the remote records of logs are not in the backup" in printed.err
    assert json.loads(printed.out)["tiered_topics"] == ["logs"]
    assert "50 to 299 of partition 0" in offline(f"log records logs {backup}", Exit.ERROR).err
    assert "warning: topic logs is tiered" in offline(f"log records logs {backup} --local-only").err
    assert "not in the backup" in offline(f"restore {backup} --data-dir {tmp_path / 'data'}").err


def test_offline_tools_leave_the_files_of_tiered_storage_alone(tmp_path, original, offline):
    data = shutil.copytree(original.data_dir, tmp_path / "data")
    (data / "remote-log-index-cache").mkdir(exist_ok=True)
    names = ("remote-log-index-cache/0", "moldau-remote-restored", "moldau-restored", "logs-0/moldau-first-copy")
    for name in names:
        (data / name).touch()
    for line in (f"log verify {data}", f"log repair {data} --yes", f"storage info --data-dir {data}"):
        assert "remote-log" not in "".join(offline(line))
    assert all((data / name).exists() for name in (*names, "logs-0/moldau-remote-start"))


def test_a_topic_that_was_encrypted_later_shows_plain_segments_and_needs_its_key(tmp_path, capsys, offline):
    settings = tiered_settings(tmp_path / "archive")
    bucket = f"-X moldau.remote.storage.url={settings['moldau.remote.storage.url']}"
    with ThreadedBroker(tmp_path / "old", settings) as broker:
        make_topic(broker.bootstrap, "logs", configs=TIERED)
        topic = TieredTopic(broker.bootstrap)
        topic.write(range(100))
        topic.wait_remote(100)
        broker.configs.update(KEYS)
        broker.restart()
        topic.write(range(100, 200))
        topic.wait_remote(200)
    (row,) = json.loads(offline(f"remote list {bucket} --output json").out)
    assert 0 < row["plain"] < row["segments"]
    with ThreadedBroker(tmp_path / "new", settings) as broker:
        printed = Commands(broker.bootstrap, capsys)(f"remote restore logs {bucket} --timeout 3", Exit.CHECK_FAILED)
    assert "cannot read records that are encrypted with first" in printed
    assert "takeover=" not in printed.partition("error:")[2]


def numbers_of(printed):
    return [int(json.loads(line)["value"][:6]) for line in printed.out.splitlines()]


def test_records_are_printed_from_the_bucket_and_a_gap_is_an_error(folder, bucket, offline):
    assert numbers_of(offline(f"remote records logs {bucket}")) == list(range(50, 300))
    assert numbers_of(offline(f"remote records logs --kept {bucket}")) == []
    first = json.loads(offline(f"remote records logs {bucket}").out.partition("\n")[0])
    assert (first["restore"]["partitions"], first["restore"]["configs"]["max.message.bytes"]) == (2, "5000")
    lost = max(path for path in objects(folder) if path.suffix == ".log")
    lost.unlink()
    printed = offline(f"remote records logs {bucket}", Exit.CHECK_FAILED)
    assert numbers_of(printed) == list(range(50, int(lost.stem)))
    assert f"offsets {int(lost.stem)} to 299" in printed.err


def test_the_committed_records_that_a_takeover_keeps_aside_are_printed(tmp_path, capsys, offline):
    settings = tiered_settings(tmp_path / "archive") | KEYS
    bucket = " ".join(f"-X {name}={value}" for name, value in settings.items())
    with ThreadedBroker(tmp_path / "node", settings) as broker:
        moldau = Commands(broker.bootstrap, capsys)
        topic = TieredTopic(broker.bootstrap)
        make_topic(broker.bootstrap, "logs", configs=TIERED)
        topic.write(range(100))
        topic.wait_remote(100)
        offline(f"backup {tmp_path}/backup --data-dir {broker.data_dir}")
        producer = topic.producer(**{"transactional.id": "writer"})
        producer.init_transactions()
        for first, end in ((100, producer.commit_transaction), (200, producer.abort_transaction)):
            producer.begin_transaction()
            topic.write(range(first, first + 100), producer)
            end()
        topic.write(range(300, 310))
        topic.wait_remote(312)
        broker.stop()
        shutil.rmtree(broker.data_dir)
        offline(f"restore {tmp_path}/backup --data-dir {broker.data_dir}")
        broker.start()
        topic.write(range(1000, 1010))
        wait_until(lambda: "takeover=" in broker.log_tail(50), "it asks for a takeover")
        moldau(broker.log_tail(50).rpartition("`moldau ")[2].partition("`")[0])
        topic.wait_remote(110)
    assert numbers_of(offline(f"remote records logs {bucket}")) == [*range(100), *range(1000, 1010)]
    assert numbers_of(offline(f"remote records logs --kept {bucket}")) == [*range(100, 200), *range(300, 310)]
