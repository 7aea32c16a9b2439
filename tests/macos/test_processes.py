"""The broker, the pytest fixtures and `moldau up` work with only the calls that macOS has. This also runs on a Mac."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path
from urllib.request import urlopen

import pytest

from tests.support.apps.platform_project import BROKER, PIPELINE, PROGRAM, Project
from tests.support.brokers.moldau_broker import MoldauBroker
from tests.support.brokers.ports import free_port
from tests.support.macos import macos_variables
from tests.support.requirements import need
from tests.support.wire.topic_admin import make_topic

pytestmark = pytest.mark.slow

USERS_TEST = """
import ctypes, os, resource

def test_linux_is_out_of_reach():
    assert not os.path.exists("/proc/self")
    assert not hasattr(os, "eventfd")
    assert not hasattr(ctypes.CDLL(None), "prctl")

def test_round_trip(moldau_topic, moldau_producer, moldau_consumer):
    producer = moldau_producer()
    producer.produce(moldau_topic, b"hello")
    assert producer.flush(60) == 0
    assert moldau_consumer(moldau_topic).poll(60).value() == b"hello"
    assert resource.getrlimit(resource.RLIMIT_NOFILE)[0] >= 1024
"""
SLOW_TO_STOP = """
import signal, time
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
print("waiting for SIGTERM")
signal.sigwait([signal.SIGTERM])
time.sleep(0.3)
print("has cleaned up")
"""
WRAPPED_SERVICE = f"""
[services.wrapped]
command = ["sh", "-c", "'{sys.executable}' child.py; true"]
"""


@pytest.fixture(autouse=True)
def like_macos(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    temporary = tmp_path / ("too-long-for-sockets" * 5)
    temporary.mkdir()
    for name, value in {**macos_variables(), "TMPDIR": str(temporary)}.items():
        monkeypatch.setenv(name, value)


def python(*arguments: str | Path, stdin: str = "") -> str:
    command = [sys.executable, *arguments]
    done = subprocess.run(command, input=stdin, capture_output=True, text=True, cwd=os.environ["TMPDIR"])
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def live_processes() -> dict[int, int]:
    """Return the parent of each process."""
    listing = subprocess.check_output([need("ps"), "-A", "-o", "pid=", "-o", "ppid=", "-o", "stat="], text=True)
    return {int(pid): int(parent) for pid, parent, state in map(str.split, listing.splitlines()) if state[0] != "Z"}


def descendants(ancestor: int) -> set[int]:
    parents = live_processes()
    family = {ancestor}
    while children := {pid for pid, parent in parents.items() if parent in family} - family:
        family |= children
    return family - {ancestor}


def test_records_survive_a_kill_and_a_backup_of_the_running_broker(tmp_path: Path) -> None:
    records = "".join(f"{os.urandom(500).hex()}\n" for _ in range(1000))  # enough for sendfile
    monitoring = f"127.0.0.1:{free_port()}"
    settings = {"num.partitions": "1", "moldau.metrics.listener": monitoring}
    with MoldauBroker(Path(os.environ["TMPDIR"]), settings) as broker:
        make_topic(broker.bootstrap, "orders", 1)
        python("-m", "moldau", "produce", "orders", "-b", broker.bootstrap, stdin=records)
        broker.kill()
        broker.start()
        with urlopen(f"http://{monitoring}/metrics") as response:
            assert b"\nprocess_open_fds " in response.read()
        python("-m", "moldau", "backup", tmp_path / "backup", "--data-dir", broker.data_dir)
        assert broker.stop() == 0

        shutil.rmtree(broker.data_dir)
        python("-m", "moldau", "restore", tmp_path / "backup", "--data-dir", broker.data_dir)
        broker.start()
        consumed = python("-m", "moldau", "consume", "orders", "-b", broker.bootstrap, "--exit")
        assert consumed.split() == records.split()
    assert "Traceback" not in broker.log_path.read_text()


@pytest.mark.prove  # tests/testing/test_plugin.py tests the fixtures, and the test above the broker's fallbacks
def test_the_fixtures_serve_a_users_test(tmp_path: Path) -> None:
    (tmp_path / "test_user.py").write_text(USERS_TEST)
    assert "2 passed" in python("-m", "pytest", tmp_path / "test_user.py")


@pytest.mark.external
def test_a_killed_platform_leaves_no_process_and_continues_without_loss(tmp_path: Path) -> None:
    durable = BROKER.replace("page-cache", "synced")
    project = Project(
        tmp_path, durable + "[console]\nlistener = 0\n[registry]\nlistener = 0\n" + PIPELINE, jobs=PROGRAM
    )
    with project.cleaned_up():
        project.start()
        project.append(30)
        project.wait_for(lambda: len(project.stored()) == 30, "rows")
        parts = descendants(project.process.pid)
        assert len(parts) >= 5
    project.wait_for(lambda: not parts & live_processes().keys(), "end of all parts", while_running=False)
    assert "Traceback" not in project.output
    project.append(30)
    assert project.run("--once") == 0, project.output
    assert project.stored() == list(range(60))


@pytest.mark.external  # without /proc, `moldau up` runs ps
def test_ctrl_c_stops_several_brokers_and_waits_for_the_children_of_a_service(tmp_path: Path) -> None:
    need("ps")
    project = Project(tmp_path, BROKER + "brokers = 2" + WRAPPED_SERVICE, child=SLOW_TO_STOP)
    with project.cleaned_up():
        project.start()
        project.wait_for(lambda: "waiting for SIGTERM" in project.output, "service")
        assert project.stop() == 0, project.output
    assert "has cleaned up" in project.output
    assert len(list(tmp_path.glob("data*/.kafka_cleanshutdown"))) == 2
