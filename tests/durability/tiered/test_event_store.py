"""The event store on a tiered topic. A plain list of events says what must be read."""

import asyncio
import base64
import shutil
from contextlib import closing, suppress
from functools import partial
from itertools import islice
from unittest import mock

import msgspec
import pytest
from sqlalchemy import Column, Integer, MetaData, NullPool, String, Table, create_engine, select

from moldau.cli.common.errors import Exit
from moldau.client.config import Connection
from moldau.client.errors import ReadStalled, Unreachable
from moldau.client.reassignment.reassignments import list_reassignments, reassign
from moldau.core.log.config import RESTORE_EPOCH, RESTORE_ID
from moldau.core.log.remote.manifest import Manifest, decode
from moldau.eventstore import Conflict, Decider, Projection, Store, StoreError, StreamDeleted, SyncStore
from moldau.eventstore.cluster_watch import watching_cluster
from moldau.eventstore.reading.partition_reader import PartitionReader
from tests.support.brokers.threaded_broker import ThreadedBroker, ThreadedCluster
from tests.support.cli.commands import Commands
from tests.support.console.asgi_client import Web
from tests.support.waiting import wait_until
from tests.support.wire.topic_admin import make_topic
from tests.support.workloads.tiered_topic import (
    LATEST_TIERED,
    PATIENCE_S,
    QUICK_STAMPS,
    TIERED,
    TieredTopic,
    accept_loss,
    objects,
    tiered_settings,
    wait_for_problem,
)

pytestmark = pytest.mark.slow

CONFIGS = {**TIERED, "moldau.append.condition": "key-version", "retention.ms": "-1"}
STREAMS = ("a", "b", "c")
DOWNLOADED = "downloaded the stream index"


class Noted(msgspec.Struct, tag="noted"):
    number: int
    padding: str = "x" * 100


NUMBERS = Decider(
    initial=tuple, decide=lambda command, _: [Noted(command)], evolve=lambda state, event: (*state, event.number)
)


class Model:
    """Writes to the topic and to `events`. Each check uses a new store, which has nothing cached."""

    def __init__(self, bootstrap):
        self.bootstrap = bootstrap
        self.topic = TieredTopic(bootstrap, "events")
        self.events = []
        self.deleted = set()

    def store(self):
        return SyncStore("events", [Noted], bootstrap_servers=self.bootstrap)

    def numbers(self, stream):
        return tuple(number for name, number in self.events if name == stream)

    def write(self, count, streams=STREAMS):
        with self.store() as store:
            for number in range(len(self.events), len(self.events) + count):
                stream = streams[number % len(streams)]
                store.append(stream, [Noted(number)], expected=len(self.numbers(stream)), id=f"id-{number}")
                self.events.append((stream, number))

    def delete(self, stream):
        with self.store() as store:
            assert not store.delete(stream).removes_events
        self.deleted.add(stream)

    def archive(self, count):
        self.write(count)
        self.topic.wait_remote(len(self.events))

    def check(self):
        with self.store() as store:
            for stream in self.deleted:
                with pytest.raises(StreamDeleted):
                    store.load(NUMBERS, stream)
                assert not list(store.read(stream))
            for stream in STREAMS:
                numbers = self.numbers(stream)
                assert store.load(NUMBERS, stream) == (numbers, len(numbers))
                with pytest.raises(Conflict):
                    store.append(stream, [Noted(-1)], expected=0)
            events = [(read.stream, read.event.number) for read in store.read_all() if isinstance(read.event, Noted)]
            assert events == [event for event in self.events if event[0] not in self.deleted]


@pytest.fixture
def folder(tmp_path):
    return tmp_path / "archive"


@pytest.fixture
def broker(tmp_path, folder):
    """Its cache has room for two chunks, and a stream is spread over many more."""
    settings = {**tiered_settings(folder), "moldau.remote.cache.bytes": "4096", "log.cleaner.backoff.ms": "100"}
    with ThreadedBroker(tmp_path / "node", settings) as running:
        yield running


@pytest.fixture
def model(broker):
    make_topic(broker.bootstrap, "events", configs=CONFIGS)
    return Model(broker.bootstrap)


def short_timeout():
    """Make the stores that are created inside give up after two seconds instead of ten."""
    return mock.patch.object(Connection, "build", partial(Connection.build, timeout_s=2.0))


def manifest_in(folder):
    (path,) = folder.glob("topics/events/*/0/manifest.json")
    return decode(path.read_bytes(), Manifest, path.name)


def wait_for_index_copy(folder):
    def is_current():
        manifest = manifest_in(folder)
        return any(copy.end_offset >= manifest.end_offset for copy in manifest.stream_indexes)

    wait_until(is_current, "the index is uploaded")


def lose_index(broker):
    broker.stop()
    paths = list(broker.data_dir.glob("events-0/moldau-streams-*"))
    assert paths
    for path in paths:
        path.unlink()


def test_remote_events_are_loaded_and_keep_their_versions_and_ids(broker, model):
    model.archive(90)
    model.check()
    broker.restart()
    with model.store() as store:
        store.append("a", [Noted(0)], expected=0, id="id-0")  # a repetition, which adds nothing
        store.handle(NUMBERS, "b", 90)
        model.events.append(("b", 90))
        assert tuple(read.event.number for read in store.read("b", backwards=True)) == model.numbers("b")[::-1]
        with closing(store.subscribe()) as feed:
            assert [(read.stream, read.event.number) for read in islice(feed, 91)] == model.events
    model.check()
    assert DOWNLOADED not in broker.log_tail(200)


def test_a_reader_continues_after_a_position_whose_event_is_remote(broker, model):
    model.archive(60)
    with model.store() as store:
        position = list(store.read_all())[10].position
    broker.restart()
    with model.store() as store:
        assert [(read.stream, read.event.number) for read in store.read_all(after=position)] == model.events[11:]


def test_a_projection_is_built_from_remote_events(tmp_path, model):
    model.archive(60)
    table = Table("notes", MetaData(), Column("stream", String(10)), Column("number", Integer))
    view = Projection("notes", tables=[table])
    url = f"sqlite:///{tmp_path}/view.db"

    @view.on(Noted)
    def noted(database, recorded):
        database.execute(table.insert(), {"stream": recorded.stream, "number": recorded.event.number})

    with model.store() as store:
        store.run(view.run, url, once=True)
    with create_engine(url, poolclass=NullPool).connect() as database:
        assert list(map(tuple, database.execute(select(table).order_by(table.c.number)))) == model.events


def test_a_lost_index_comes_from_the_chunks_if_its_copy_is_damaged(broker, model, folder):
    model.archive(90)
    wait_for_index_copy(folder)
    lose_index(broker)
    for path in objects(folder):
        if path.suffix == ".run":
            path.write_bytes(path.read_bytes()[::-1])
    broker.start()
    model.write(3)
    model.check()
    assert DOWNLOADED not in broker.log_tail(200)
    assert "90 records replayed" in broker.log_tail(200)


def test_a_lost_partition_gets_its_versions_from_the_bucket(broker, model, folder, capsys):
    model.archive(60)
    wait_for_index_copy(folder)
    broker.stop()
    shutil.rmtree(broker.data_dir / "events-0")
    broker.start()
    accept_loss(Commands(broker.bootstrap, capsys), broker.bootstrap, "events")
    model.check()


def test_a_damaged_chunk_fails_the_load_and_not_the_local_log(broker, model, folder):
    model.archive(90)
    broker.stop()
    # Segments roll by time, so a chunk at a fixed position may hold no event of stream "a".
    event = b'"number":%d,' % model.numbers("a")[10]
    (victim,) = (path for path in objects(folder, "*.log") if event in path.read_bytes())
    victim.write_bytes(victim.read_bytes().replace(b"x", b"y"))
    broker.start()
    with model.store() as store:
        with pytest.raises(StoreError, match="damaged or missing"):
            store.load(NUMBERS, "a")
        store.append("a", [Noted(90)], expected=30)


def test_commands_and_the_console_name_remote_storage_as_the_cause(broker, model, folder, capsys):
    moldau = Commands(broker.bootstrap, capsys)
    model.archive(60)
    broker.stop()
    min((path for path in objects(folder) if path.suffix == ".log"), key=lambda path: path.name).unlink()
    broker.start()
    assert "damaged or missing" in moldau("eventstore read events --timeout 2", Exit.ERROR)
    with Web({"here": broker.bootstrap}) as web:
        assert "the search by time failed" in web.get("/topics/events/correlation?id=a&at=1").text
    broker.stop()
    folder.rename(folder.with_name("away"))
    folder.write_text("not a folder")
    broker.start()
    assert "`moldau cluster health`" in moldau("eventstore read events a --timeout 2", Exit.TIMEOUT)


def test_during_an_outage_only_what_needs_the_store_fails(broker, model, folder):
    model.archive(60)
    broker.stop()
    away = folder.rename(folder.with_name("away"))
    folder.write_text("not a folder")
    broker.start()
    model.write(3, ["a"])
    with model.store() as store:
        assert [read.event.number for read in store.read("a", after=20)] == [60, 61, 62]
    with short_timeout(), model.store() as store, pytest.raises(Unreachable, match="remote storage"):
        store.load(NUMBERS, "a")
    lose_index(broker)
    broker.start()
    with (
        short_timeout(),
        model.store() as store,
        pytest.raises(ReadStalled, match=r"loading its index.*remote storage"),
    ):
        store.load(NUMBERS, "b")
    folder.unlink()
    away.rename(folder)
    model.check()


def test_old_copies_of_the_index_are_deleted_and_keys_are_rotated(tmp_path, folder, capsys):
    old, new = (f"{name}:{base64.b64encode(name.encode() * 32).decode()}\n" for name in "ab")
    (keys := tmp_path / "keys").write_text(old)
    settings = {**tiered_settings(folder), **QUICK_STAMPS, "moldau.remote.storage.key.file": str(keys)}
    with ThreadedBroker(tmp_path / "node", settings) as broker:
        make_topic(broker.bootstrap, "events", configs=CONFIGS)
        model = Model(broker.bootstrap)
        model.archive(90)
        keys.write_text(new + old)
        model.archive(3)
        wait_for_index_copy(folder)
        manifest = manifest_in(folder)
        assert len(manifest.stream_indexes) <= 2
        listed = {run.name for run in manifest.runs}
        wait_until(lambda: {path.parent.name for path in objects(folder, "*.run")} == listed, "the rest is swept")
        assert not any(b"MSI1" in path.read_bytes() for path in objects(folder))
        lose_index(broker)
        keys.write_text(new)
        broker.start()
        model.check()
        assert DOWNLOADED in broker.log_tail(200)
        assert "93 records replayed" not in broker.log_tail(200)
        Commands(broker.bootstrap, capsys)("topic trim events --before 93 --yes")
        wait_until(lambda: not objects(folder, "0/*/*"), "only the manifest is left")


def test_a_new_replica_downloads_the_index_and_a_deleted_stream_stays_hidden(tmp_path, folder, caplog):
    with ThreadedCluster(tmp_path, {**tiered_settings(folder), "log.cleaner.backoff.ms": "100"}) as cluster:
        make_topic(cluster.bootstrap, "events", configs={**CONFIGS, "local.retention.bytes": "9000"}, replicas=[(1,)])
        model = Model(cluster.bootstrap)
        connection = Connection.build(cluster.bootstrap, "", timeout_s=60)
        model.write(60, [*STREAMS, "gone"])
        model.delete("gone")
        assert "events is tiered" in caplog.text
        model.write(120)
        model.topic.wait_remote(70)
        wait_for_index_copy(folder)
        reassign(connection, {("events", 0): (3,)})
        wait_until(lambda: not list_reassignments(connection), "it has moved")
        model.write(3)
        model.check()
        assert DOWNLOADED in cluster.nodes[3].log_tail(200)
        assert "before this replica indexed them" not in cluster.nodes[3].log_tail(200)


def test_segments_that_the_cleaner_rewrote_during_slow_uploads_are_replayed(broker, folder, capsys):
    moldau = Commands(broker.bootstrap, capsys)
    moldau("cluster alter --default --set remote.log.manager.copy.max.bytes.per.second=6000")
    make_topic(broker.bootstrap, "events", configs={**CONFIGS, "local.retention.bytes": "-1"})
    model = Model(broker.bootstrap)
    model.write(200, ["gone", "gone", "a", "gone", "gone", "b", "gone", "gone", "c"])
    model.delete("gone")
    wait_until(lambda: "removed deleted streams" in broker.log_tail(200), "the cleaner has run")
    moldau("cluster alter --default --set remote.log.manager.copy.max.bytes.per.second=100000000")
    moldau("topic alter events --set local.retention.bytes=0")
    model.topic.wait_remote(202)
    wait_for_index_copy(folder)
    lose_index(broker)
    for path in objects(folder, "*.run"):
        path.unlink()
    broker.start()
    model.check()


@pytest.mark.parametrize("commits", [True, False])
def test_a_restored_topic_replays_its_chunks_and_ends_an_unfinished_transaction(tmp_path, broker, folder, commits):
    make_topic(broker.bootstrap, "events", configs={**CONFIGS, "local.retention.bytes": "-1"})
    model = Model(broker.bootstrap)
    model.write(30)
    producer = model.topic.producer(**{"transactional.id": "long"})
    producer.init_transactions(PATIENCE_S)
    producer.begin_transaction()
    for version in range(1, 101):  # its marker stays in the active segment
        producer.produce("events", b"x" * 100, b"long", headers={"moldau.version": str(version)})
    assert not producer.flush(PATIENCE_S)
    (producer.commit_transaction if commits else producer.abort_transaction)(PATIENCE_S)
    wait_until(lambda: (model.topic.offset(LATEST_TIERED) or 0) > 30, "a segment is uploaded")
    broker.stop()
    uploaded = manifest_in(folder).end_offset - 30
    assert uploaded <= 100
    (original,) = folder.glob("topics/events/*")
    with ThreadedBroker(tmp_path / "other", tiered_settings(folder)) as other:
        make_topic(other.bootstrap, "events", configs={**CONFIGS, RESTORE_ID: original.name, RESTORE_EPOCH: "10"})
        model.bootstrap = other.bootstrap
        with model.store() as store:
            assert store.load(NUMBERS, "a")[0] == model.numbers("a")
            store.append("long", [Noted(0)], expected=uploaded if commits else 0)


def test_a_restored_topic_remembers_a_deleted_stream_whose_records_are_gone(tmp_path, broker, folder, model, capsys):
    model.write(3, ["gone"])
    model.delete("gone")
    start = model.topic.offset(-1)
    model.write(60)
    model.topic.wait_remote(end := start + 60)
    Commands(broker.bootstrap, capsys)(f"topic trim events --before {start} --yes")

    def is_complete():
        manifest = manifest_in(folder)
        return manifest.start_offset == start and end in [copy.end_offset for copy in manifest.stream_indexes]

    wait_until(is_complete, "the bucket has the trim and the index")
    broker.stop()
    (original,) = folder.glob("topics/events/*")
    with ThreadedBroker(tmp_path / "other", tiered_settings(folder)) as other:
        make_topic(other.bootstrap, "events", configs={**CONFIGS, RESTORE_ID: original.name, RESTORE_EPOCH: "10"})
        with Model(other.bootstrap).store() as store, pytest.raises(StreamDeleted):
            store.load(NUMBERS, "gone")


def test_a_stream_that_was_deleted_before_tiering_is_not_uploaded(broker, folder, capsys):
    make_topic(broker.bootstrap, "events", configs={"moldau.append.condition": "key-version", "retention.ms": "-1"})
    model = Model(broker.bootstrap)
    with model.store() as store:
        store.append("first", [Noted(1, "EARLY")])
        store.delete("first")  # this uses the round that is due at once
        files = broker.data_dir / "events-0"
        wait_until(lambda: "EARLY" not in str([*map(_content, files.glob("*.log"))]), "it is removed")
        store.append("second", [Noted(2, "SECRET")])
        assert store.delete("second").removes_events
    Commands(broker.bootstrap, capsys)("topic alter events -X remote.storage.enable=true -X local.retention.bytes=0")
    model.topic.wait_remote(model.topic.offset(-1))
    assert not [path for path in objects(folder) if b"SECRET" in _content(path)]


def _content(path):
    with suppress(FileNotFoundError):
        return path.read_bytes()
    return b""


def test_a_restore_asks_before_it_tears_transactions_apart(tmp_path, broker, folder, capsys):
    make_topic(broker.bootstrap, "events", partitions=2, configs=CONFIGS)
    wait_until(lambda: len(objects(folder, "manifest.json")) == 2, "both have a manifest")
    broker.stop()
    restore = f"remote restore events -X moldau.remote.storage.url=file://{folder}"
    with ThreadedBroker(tmp_path / "other", tiered_settings(folder)) as other:
        moldau = Commands(other.bootstrap, capsys)
        assert "`atomically` calls may be only partly restored" in moldau(restore, Exit.USAGE)
        assert "deletions of streams" in moldau(f"{restore} --yes")


def test_without_the_cleaner_uploads_wait_for_an_earlier_deletion_and_say_so_once(tmp_path, folder, capsys):
    with ThreadedBroker(tmp_path / "node", tiered_settings(folder) | {"log.cleaner.enable": "false"}) as broker:
        make_topic(broker.bootstrap, "events", configs={"moldau.append.condition": "key-version", "retention.ms": "-1"})
        with Model(broker.bootstrap).store() as store:
            store.append("gone", [Noted(1)])
            store.delete("gone")
        moldau = Commands(broker.bootstrap, capsys)
        moldau("topic alter events -X remote.storage.enable=true -X local.retention.bytes=0")
        wait_for_problem(broker.bootstrap, "log.cleaner.enable")
        broker.restart()  # a new leader epoch knows from the manifest what to wait for
        wait_for_problem(broker.bootstrap, "log.cleaner.enable")
        assert broker.log_tail(200).count("nothing is uploaded or deleted") == 2
        moldau("cluster health", Exit.CHECK_FAILED)
        assert "until the cleaner removes deleted event streams" in moldau.out
        assert "works again" not in broker.log_tail(200)
        assert (manifest_in(folder).segments, manifest_in(folder).tiered_at > 0) == ((), True)


def test_a_projection_says_that_its_events_cannot_be_read(broker, model, folder):
    model.archive(30)
    min(path for path in objects(folder) if path.suffix == ".log").unlink()

    async def first_report():
        reports = asyncio.Queue()
        async with Store("events", [Noted], bootstrap_servers=broker.bootstrap) as store:
            reading = asyncio.create_task(
                PartitionReader(store.parts, store.parts.log, partition=0, offset=0, anchor=None).wait()
            )
            with watching_cluster(store.parts, "view", reports.put_nowait):
                while (report := await reports.get()) is None:
                    pass
            reading.cancel()
            await asyncio.wait([reading])
            return report.message, store.parts.unreadable

    with short_timeout():
        message, left = asyncio.run(asyncio.wait_for(first_report(), PATIENCE_S))
    assert ("cannot be read yet (CORRUPT_MESSAGE)" in message, left) == (True, {})
