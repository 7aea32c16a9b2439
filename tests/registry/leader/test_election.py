"""One registry of a group writes; when it ends another one does, and none while Confluent's is at work."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import cast

import pytest

from moldau.client.config import Connection
from moldau.registry.changes import schema_changes
from moldau.registry.changes.schema_changes import SubmittedSchema
from moldau.registry.errors import RegistryError
from moldau.registry.leader.election import LeaderElection, NotRegistryLeader
from moldau.registry.store.topic import SchemasTopic, ensure_topic
from moldau.registry.store.writer import NotWritten, SchemasWriter
from tests.support.brokers.in_process import InProcessBroker
from tests.support.registry.memory_registry import joined_as
from tests.support.waiting import wait_until


@contextmanager
def member(connection: Connection, name: str, address: str) -> Iterator[LeaderElection]:
    """One of the registries whose topic and group have the name."""
    ensure_topic(connection, name)
    topic = SchemasTopic(connection, name)
    topic.start()
    topic.read_to_end(30.0)
    leadership = LeaderElection(connection, topic, name, address)
    leadership.start()
    try:
        yield leadership
    finally:
        leadership.close()
        topic.close()


def register(leadership: LeaderElection, subject: str) -> int:
    given = SubmittedSchema(f'{{"type":"int","x":"{subject}"}}')
    return int(leadership.write(lambda view: schema_changes.register(*view, subject, given)).id)


@pytest.mark.slow
def test_the_next_leader_continues_the_schema_ids(connection: Connection) -> None:
    with member(connection, "heirs", "http://first") as first:
        wait_until(lambda: first.leads, "the first one leads")
        assert register(first, "a") == 1
        with member(connection, "heirs", "http://second") as second:
            assert not second.leads
            with pytest.raises(NotRegistryLeader) as elsewhere:
                register(second, "b")
            assert elsewhere.value.address == "http://first"
            first.close()
            assert not first.leads
            wait_until(lambda: second.leads, "the second one leads")
            assert register(second, "b") == 2


def test_the_registry_is_read_only_while_a_confluent_registry_is_in_its_group(
    connection: Connection, caplog: pytest.LogCaptureFixture
) -> None:
    with joined_as(connection, "schema-registry", "sr"), member(connection, "guest", "http://guest") as guest:
        wait_until(lambda: guest.read_only != "", "it is read-only")
        assert not guest.leads
        with pytest.raises(
            RegistryError, match="This registry is read-only: Confluent's registry is active on topic guest"
        ):
            register(guest, "a")
        assert any("read-only" in each.message for each in caplog.records)
    with member(connection, "guest", "http://guest") as guest:
        wait_until(lambda: guest.leads, "it leads")
        assert register(guest, "a") == 1


def test_a_leader_rejects_writes_beside_another_registry_and_then_resumes(connection: Connection) -> None:
    with member(connection, "beside", "http://beside") as leader:
        wait_until(lambda: leader.leads, "it leads")
        register(leader, "a")
        with joined_as(connection, "schema-registry", "sr"):
            wait_until(lambda: refuses(leader), "it notices")
            assert leader.leads
        wait_until(lambda: not refuses(leader), "it begins anew")
        wait_until(lambda: leader.leads, "it leads again")
        assert register(leader, "b") == 2


class Forgotten:
    """A writer whose transactional id the cluster does not know any more."""

    def write(self, records: object) -> int:
        raise NotWritten("the id is unknown")


def test_a_leader_that_the_cluster_forgot_takes_office_again(connection: Connection) -> None:
    with member(connection, "idle", "http://idle") as leader:
        wait_until(lambda: leader.leads, "it leads")
        assert register(leader, "a") == 1
        leader._writer = cast(SchemasWriter, Forgotten())
        assert register(leader, "b") == 2
        assert leader.leads


def refuses(leadership: LeaderElection) -> bool:
    """Whether it is read-only at this moment."""
    try:
        register(leadership, "a")
    except RegistryError:
        return True
    except NotRegistryLeader:
        pass
    return False


@pytest.mark.slow
def test_the_first_registration_after_a_restore_of_the_node_succeeds(tmp_path: Path) -> None:
    settings = {"offsets.topic.num.partitions": "1", "transaction.state.log.num.partitions": "1"}
    with ExitStack() as registry:
        with InProcessBroker(tmp_path / "data", settings) as broker:
            settings["listeners"] = f"PLAINTEXT://127.0.0.1:{broker.port}"
            connection = Connection.build(f"127.0.0.1:{broker.port}", "", timeout_s=30.0)
            leader = registry.enter_context(member(connection, "restored", "http://restored"))
            wait_until(lambda: leader.leads, "it leads")
            assert register(leader, "kept") == 1
            shutil.copytree(tmp_path / "data", tmp_path / "backup")
            assert register(leader, "lost") == 2
        with InProcessBroker(tmp_path / "backup", settings), registry:
            wait_until(lambda: not leader._topic.view.state.versions("lost"), "it has read the topic again")
            assert register(leader, "new") == 2
