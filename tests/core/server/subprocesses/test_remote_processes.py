"""The child processes of tiered storage, with a folder as their store."""

import asyncio
import os
import signal
from dataclasses import replace

import pytest
import uvloop

from moldau.core.log.remote.bucket import Writer
from moldau.core.log.remote.config import RemoteConfig
from moldau.core.log.remote.jobs import CommitManifest, LoadManifest
from moldau.core.log.remote.manifest import Manifest
from moldau.core.log.remote.object_store import RemoteError
from moldau.core.server.subprocesses.child_pipes import ChildPipes
from moldau.core.server.subprocesses.remote_processes import RemoteProcesses
from tests.support.scale import only_in_prove

pytestmark = pytest.mark.slow

THREADS = 3
LOAD = LoadManifest("topics/logs/id/0", Writer("cluster", "", False), False)


def commit(partition, size=0):
    manifest = Manifest("logs", 1, {"padding": "x" * size})
    return CommitManifest(f"topics/logs/id/{partition}", Writer("cluster", "", False), manifest, None)


class FolderStoreProcesses:
    """`sent` has the process of each line that the broker has sent."""

    def __init__(self, loop, folder):
        self.loop = loop
        self.config = RemoteConfig(enabled=True, url=f"file://{folder}", reader_threads=THREADS)
        self.processes = RemoteProcesses(loop, self.config)
        self.sent = []

    def submit(self, job):
        failure = self.loop.create_future()
        self.processes.run(job, lambda _, error: failure.set_result(error))
        return failure

    def failures(self, futures):
        return self.loop.run_until_complete(asyncio.wait_for(asyncio.gather(*futures), 60))

    def suspended_child(self, first_job):
        assert self.failures([self.submit(first_job)]) == [None]
        pid = self.sent[0].popen.pid
        os.kill(pid, signal.SIGSTOP)
        self.sent.clear()
        return pid


@pytest.fixture(params=[uvloop, *only_in_prove(asyncio)], ids=["uvloop", "asyncio"])
def tiering(request, tmp_path, monkeypatch):
    tiering = FolderStoreProcesses(request.param.new_event_loop(), tmp_path)
    send = ChildPipes.send
    monkeypatch.setattr(ChildPipes, "send", lambda pipes, line: (tiering.sent.append(pipes), send(pipes, line)))
    yield tiering
    tiering.processes.close()
    tiering.loop.run_until_complete(asyncio.sleep(0))
    tiering.loop.close()


def test_a_job_is_sent_only_when_it_has_a_thread(tiering):
    pid = tiering.suspended_child(LOAD)
    futures = [tiering.submit(LOAD) for _ in range(10)]
    assert len(tiering.sent) == THREADS
    tiering.processes.reconfigure(replace(tiering.config, reader_threads=THREADS + 2))
    assert len(tiering.sent) == THREADS + 1 + 2  # the settings, and two more jobs
    os.kill(pid, signal.SIGCONT)
    assert tiering.failures(futures) == [None] * 10


def test_large_jobs_wait_for_room_in_the_pipe(tiering):
    pid = tiering.suspended_child(commit(0))
    futures = [tiering.submit(commit(partition, 2_000_000)) for partition in range(1, 6)]
    assert len(tiering.sent) == 1
    os.kill(pid, signal.SIGCONT)
    assert tiering.failures(futures) == [None] * 5


def test_sent_and_waiting_jobs_fail_with_their_process_and_the_next_one_works(tiering):
    pid = tiering.suspended_child(LOAD)
    futures = [tiering.submit(LOAD) for _ in range(10)]
    os.kill(pid, signal.SIGKILL)
    assert [type(failure) for failure in tiering.failures(futures)] == [RemoteError] * 10
    assert tiering.failures([tiering.submit(LOAD)]) == [None]
