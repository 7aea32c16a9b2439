"""Tenants with tiered topics."""

import shlex
from contextlib import contextmanager

import pytest

from moldau.cli.common.errors import Exit
from moldau.cli.main import run
from moldau.client.admin.tenants import describe_tenant
from moldau.client.consumer.bulk_reader import BulkReader
from moldau.core.log.config import RESTORE_EPOCH, RESTORE_ID
from tests.support.brokers.ports import free_port
from tests.support.brokers.threaded_broker import ThreadedBroker, ThreadedCluster
from tests.support.tenants import OF_PROCESSES, ROOT, TENANTS, Site
from tests.support.waiting import wait_until
from tests.support.wire import batches
from tests.support.wire.simple_requests import Topic, produce
from tests.support.workloads.tiered_topic import PATIENCE_S, TIERED, TieredTopic, objects, tiered_settings

pytestmark = pytest.mark.slow

CONFIGS = " ".join(f"-X {key}={value}" for key, value in TIERED.items())


class Tenants:
    """The tenant red has the topic `logs`, whose 200 records are only remote."""

    def __init__(self, site, directory, capsys, replicas=1):
        self.site = site
        self._directory = directory
        self._capsys = capsys
        self.moldau(f"topic create logs --partitions 1 --replication-factor {replicas} {CONFIGS}", "red/admin")
        self.log = TieredTopic(site.server.bootstrap, "red.logs")
        self.log.write(range(200))
        self.log.wait_remote(200)

    def moldau(self, line, user=ROOT, expected=Exit.OK):
        login = self.site.properties(user, self._directory / "login.properties")
        code = run([*shlex.split(line), "--command-config", login])
        output = "".join(self._capsys.readouterr())
        assert code == expected, output
        return output

    def remote_bytes(self):
        """-1 if they are unknown."""
        return int(describe_tenant(self.site.root, "red").usage.get("remote.storage.bytes", -1))

    def read(self, topic, user):
        with BulkReader(self.site.connection(user)) as reader:
            return [int(record.value[:6]) for _, record in reader.whole_topic(topic, PATIENCE_S)]


@contextmanager
def tenant_site(directory, folder, names=TENANTS, *, is_cluster=False):
    """Run a broker or a cluster with SASL listeners and the named tenants."""
    server = (ThreadedCluster if is_cluster else ThreadedBroker)(directory, OF_PROCESSES | tiered_settings(folder))
    nodes = {free_port(): node for node in (server.nodes.values() if is_cluster else [server])}
    for port, node in nodes.items():
        node.more_listeners.append(f"SASL_PLAINTEXT://127.0.0.1:{port}")
    with server:
        site = Site(server, list(nodes))
        for name in names:
            site.add_tenant(name)
        yield site


@pytest.fixture
def folder(tmp_path):
    return tmp_path / "archive"


@pytest.fixture
def tenants(tmp_path, folder, capsys):
    with tenant_site(tmp_path / "node", folder) as site:
        yield Tenants(site, tmp_path, capsys)


def record_bytes(folder):
    return sum(path.stat().st_size for path in objects(folder) if path.suffix == ".log")


def test_remote_bytes_count_once_for_all_replicas(tmp_path, folder, capsys):
    with tenant_site(tmp_path / "nodes", folder, ["red"], is_cluster=True) as site:
        tenants = Tenants(site, tmp_path, capsys, replicas=3)
        wait_until(lambda: tenants.remote_bytes() == record_bytes(folder) > 0, "the objects are counted")


def test_at_the_remote_limit_a_tenant_reads_but_writes_only_after_a_deletion(tenants, folder):
    wait_until(lambda: tenants.remote_bytes() == record_bytes(folder), "the objects are counted")
    file = folder.with_name("tenants.toml")
    file.write_text('[tenants.red]\nadmins = ["admin"]\nremote-storage = "20KiB"\n')
    tenants.moldau(f"apply -f {file} --yes")
    assert "20KiB" in tenants.moldau("tenant describe red")
    with tenants.site.wire("red/admin") as wire:

        def write():
            return produce(wire, Topic("logs"), batches.build([b"new"]))

        assert "limited by max.remote.storage.bytes=20480" in write().error_message
        assert tenants.read("logs", "red/admin") == list(range(200))
        tenants.moldau("topic trim logs --before 150 --yes", "red/admin")
        wait_until(lambda: write().error_code == 0, "it can write again")


def test_after_a_start_during_an_outage_the_remote_bytes_are_unknown_and_commands_warn(tenants, folder):
    tenants.moldau("tenant alter red --remote-storage 20KiB")
    away = folder.rename(folder.with_name("away"))
    tenants.site.server.restart()
    wait_until(lambda: "1" in tenants.moldau("tenant list").split(), "the partition is counted")
    assert tenants.remote_bytes() == -1
    for line in ("tenant describe red", "tenant list"):
        assert "warning: tenant red can exceed max.remote.storage.bytes" in tenants.moldau(line)
    away.rename(folder)
    wait_until(lambda: tenants.remote_bytes() == record_bytes(folder), "the objects are counted")
    assert "warning" not in tenants.moldau("tenant describe red")


def test_remote_records_are_read_only_through_a_share(tenants, folder):
    (original,) = (folder / "topics" / "red.logs").iterdir()
    restore = f"{CONFIGS} -X {RESTORE_EPOCH}=5 -X {RESTORE_ID}="
    path = f"../red.logs/{original.name}"
    assert "must be a topic id" in tenants.moldau(f"topic create blue.logs {restore}{path}", ROOT, Exit.ERROR)
    for name in ("logs", "red.logs"):
        options = f"--partitions 1 {restore}{original.name}"
        assert "Only an operator" in tenants.moldau(f"topic create {name} {options}", "blue/admin", Exit.ERROR)
        tenants.moldau(f"topic create blue.{name} {options}")
        TieredTopic(tenants.log.bootstrap, f"blue.{name}").write([7])
        assert tenants.read(name, "blue/admin") == [7]
    tenants.moldau("tenant share red logs --with blue --as red-logs")
    assert tenants.read("red-logs", "blue/admin") == list(range(200))
    tenants.moldau("tenant delete blue --yes")
    wait_until(lambda: not any("blue." in str(path) for path in objects(folder)), "its objects are gone")
    tenants.site.server.restart()  # empties the cache
    assert tenants.log.read() == list(range(200))


@pytest.mark.parametrize("keeps_data", [False, True])
def test_deleting_a_tenant_removes_its_objects_unless_its_data_is_kept(tenants, folder, keeps_data):
    tenants.moldau(f"tenant delete red --yes {'--keep-data' if keeps_data else ''}")
    if keeps_data:
        tenants.site.server.restart()
        assert tenants.log.read() == list(range(200))
    else:
        wait_until(lambda: not objects(folder), "nothing is left")


def test_a_restore_needs_the_tenant_and_an_operator(tenants, tmp_path, folder):
    tenants.site.server.stop()
    restore = f"remote restore red.logs --wait 30 -X moldau.remote.storage.url=file://{folder}"
    with tenant_site(tmp_path / "new", folder, []) as tenants.site:
        assert "`moldau tenant create red`" in tenants.moldau(restore, expected=Exit.NOT_FOUND)
        tenants.site.add_tenant("red")
        assert "an operator's login" in tenants.moldau(restore, "red/admin", Exit.DENIED)
        assert "logs" not in tenants.moldau("topic list")
        tenants.moldau(restore)
        assert tenants.read("logs", "red/admin") == list(range(200))


def test_purging_a_deleted_topic_needs_the_delete_right_in_its_tenant(tenants, folder):
    assert "moldau topic delete logs --purge" in tenants.moldau("topic delete logs --yes", "red/admin")
    tenants.moldau("topic delete logs red.logs --purge --yes", "blue/admin", Exit.NOT_FOUND)
    tenants.site.add_user("red/ann")
    tenants.moldau("acl create allow User:ann describe on topic logs", "red/admin")
    tenants.moldau("topic delete logs --purge --yes", "red/ann", Exit.DENIED)
    tenants.moldau("acl create allow User:ann delete on topic logs", "red/admin")
    tenants.moldau("topic delete logs --purge --yes", "red/ann")
    wait_until(lambda: not objects(folder), "nothing is left")


def test_deleted_topics_stay_within_the_remote_limit_and_end_with_their_tenant(tenants, folder):
    tenants.moldau("tenant alter red --remote-storage 40KiB")
    (first,) = (folder / "topics" / "red.logs").iterdir()
    tenants.moldau("topic delete logs --yes", "red/admin")
    tenants.moldau(f"topic create logs --partitions 1 {CONFIGS}", "red/admin")
    tenants.log.write(range(200))
    tenants.log.wait_remote(200)
    assert first.exists()
    tenants.moldau("topic delete logs --yes", "red/admin")
    wait_until(lambda: not first.exists(), "the older topic is purged")
    assert record_bytes(folder)
    tenants.moldau("tenant delete red --yes")
    wait_until(lambda: not objects(folder), "nothing is left")


def test_a_new_tenant_does_not_inherit_deleted_topics(tenants):
    tenants.moldau("tenant delete red --yes --keep-data")
    tenants.moldau("topic delete red.logs --yes")
    assert "deleted topics: red.logs" in tenants.moldau("tenant create red", expected=Exit.ERROR)
