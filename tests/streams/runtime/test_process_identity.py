"""A process takes over the identity of a killed one, and never that of a running one."""

from __future__ import annotations

import os
import shutil
import socket
import time
from contextlib import closing
from pathlib import Path

import pytest

from moldau.client.config import Connection
from moldau.client.groups.group_admin import CLASSIC, describe_group
from moldau.streams.runtime.process_identity import ProcessIdentity
from tests.streams.brokers import small_broker
from tests.support.waiting import wait_until
from tests.support.wire.topic_admin import make_topic


def test_running_processes_have_identities_of_their_own(tmp_path: Path) -> None:
    with (
        closing(ProcessIdentity("app", str(tmp_path))) as first,
        closing(ProcessIdentity("app", str(tmp_path))) as second,
    ):
        assert first.transactional_id != second.transactional_id


def test_a_restart_reuses_the_transactional_id_but_a_copied_directory_does_not(tmp_path: Path) -> None:
    with closing(ProcessIdentity("app", str(tmp_path / "state"))) as first:
        first.joined("a-member")
    shutil.copytree(tmp_path / "state", tmp_path / "copy")
    with closing(ProcessIdentity("app", str(tmp_path / "state"))) as second:
        assert (second.transactional_id, second.predecessor) == (first.transactional_id, "")
    with closing(ProcessIdentity("app", str(tmp_path / "copy"))) as copied:
        assert copied.transactional_id != first.transactional_id


def test_a_killed_process_of_an_earlier_release_is_replaced_before_a_stopped_one(tmp_path: Path) -> None:
    ProcessIdentity("app", str(tmp_path)).close()
    killed = tmp_path / f"{socket.gethostname()}-1.process"
    expired = tmp_path / "another-host-0.process"
    for path, written in ((killed, time.time() - 60), (expired, 1000)):
        path.write_text("app-1234\nmember\n")
        os.utime(path, (written, written))
    with closing(ProcessIdentity("app", str(tmp_path))) as restarted:
        assert (restarted.transactional_id, restarted.predecessor) == ("app-1234", "member")
    assert not expired.exists()


@pytest.mark.parametrize("last", [0, 1])
def test_of_several_killed_processes_the_last_one_to_join_is_replaced(tmp_path: Path, last: int) -> None:
    killed = [ProcessIdentity("app", str(tmp_path)) for _ in range(2)]
    for each in killed:
        assert each._handle is not None
        os.close(each._handle)
    os.utime(killed[1 - last]._path, (time.time() - 60,) * 2)
    with (
        closing(ProcessIdentity("app", str(tmp_path))) as first,
        closing(ProcessIdentity("app", str(tmp_path))) as second,
    ):
        assert first.transactional_id == killed[last].transactional_id
        assert second.transactional_id == killed[1 - last].transactional_id


def test_a_killed_process_is_fenced_and_removed_from_its_group(tmp_path: Path) -> None:
    with small_broker(tmp_path / "broker") as broker:
        connection = Connection.build(f"127.0.0.1:{broker.port}", "")
        make_topic(connection.bootstrap, "in", 1)
        with closing(connection.consumer({"group.id": "app"})) as consumer:
            consumer.subscribe(["in"])

            def is_assigned() -> bool:
                consumer.poll(0.05)
                return bool(consumer.assignment())

            wait_until(is_assigned)
            killed = ProcessIdentity("app", str(tmp_path))
            member = consumer.memberid()
            killed.joined(member)
            assert killed._handle is not None
            os.close(killed._handle)  # as the kernel does
            with closing(ProcessIdentity("app", str(tmp_path))) as restarted:
                assert restarted.transactional_id == killed.transactional_id
                assert member in [each.id for each in describe_group(connection, "app", CLASSIC).members]
                restarted.remove_predecessor(connection)
            assert member not in [each.id for each in describe_group(connection, "app", CLASSIC).members]
