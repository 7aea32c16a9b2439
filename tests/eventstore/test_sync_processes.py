"""`SyncStore` in real processes: forks, gevent, Ctrl-C and exit."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.support.brokers.in_process import InProcessBroker

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[2]

PRELUDE = """
import os, re, sys, threading
from moldau.eventstore import SyncStore
from tests.support.apps.accounts import *

keys = os.environ.get("KEYS")
store = SyncStore(os.environ["TOPIC"], EVENTS, bootstrap_servers=os.environ["SERVERS"], keys=keys)
"""

FORKS = """
store.append("a", [Opened("Ann")])
for busy in (False, True):
    if busy:
        events = store.subscribe()
        next(events)
    if os.fork() == 0:
        if busy:
            try:
                next(events)
            except RuntimeError as error:
                assert "fork" in str(error)
            else:
                sys.exit("the parent's iterator was used")
        else:
            assert not [each for each in os.scandir("/proc/self/fd") if re.search("socket|keys", os.readlink(each))]
        for _ in range(5):
            store.handle(ACCOUNTS, "a", Deposit(1))
        sys.exit(0)  # with exit handlers and finalizers
    store.handle(ACCOUNTS, "a", Deposit(1))
    assert os.wait()[1] == 0
store.handle(ACCOUNTS, "a", Deposit(1))
assert [next(events).version for _ in range(13)] == list(range(2, 15))
print(store.load(ACCOUNTS, "a")[0].balance)
"""


@contextmanager
def python(broker: InProcessBroker, *arguments: str) -> Iterator[subprocess.Popen[str]]:
    names = {"TOPIC": uuid.uuid4().hex, "SERVERS": f"127.0.0.1:{broker.port}", "PYTHONPATH": str(ROOT)}
    with subprocess.Popen(
        [sys.executable, "-W", "ignore::DeprecationWarning", *arguments],
        env={**os.environ, **names},
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    ) as process:
        try:
            yield process
        finally:
            process.terminate()


@pytest.mark.skipif(sys.platform != "linux", reason="missing: /proc")
def test_parent_and_children_use_one_store(
    store_broker: InProcessBroker, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("KEYS", f"sqlite:///{tmp_path}/keys.db")
    with python(store_broker, "-c", PRELUDE + FORKS) as process:
        assert process.communicate(timeout=90) == ("13\n", "")


def test_ctrl_c_interrupts_a_call_and_the_store_goes_on(store_broker: InProcessBroker) -> None:
    program = """
store.append("a", [Opened("Ann")])
try:
    for _ in store.subscribe():
        print("waiting", flush=True)
except KeyboardInterrupt:
    print(store.handle(ACCOUNTS, "a", Deposit(1)).version)
"""
    with python(store_broker, "-c", PRELUDE + program) as process:
        assert process.stdout is not None
        assert process.stdout.readline() == "waiting\n"
        process.send_signal(signal.SIGINT)
        assert process.communicate(timeout=60) == ("2\n", "")


def test_the_store_outlives_the_main_thread_and_does_not_delay_the_exit(store_broker: InProcessBroker) -> None:
    program = """
import asyncio

def late():
    threading.main_thread().join()
    store.append("a", [Opened("Ann")])
    store.start(lambda _: asyncio.Event().wait())
    threading.Thread(target=lambda: list(store.subscribe()), daemon=True).start()
    print(store.load(ACCOUNTS, "a")[1])

threading.Thread(target=late).start()
"""
    with python(store_broker, "-c", PRELUDE + program) as process:
        assert process.communicate(timeout=60) == ("1\n", "")
        assert process.returncode == 0


def test_a_child_of_a_fork_without_hooks_opens_its_own_store(store_broker: InProcessBroker) -> None:
    program = """
import ctypes, signal

sys.setswitchinterval(60)  # the child would inherit another thread's request for the GIL
store.append("a", [Opened("Ann")])
threading.Event().wait(0.2)
if ctypes.PyDLL(None).fork() == 0:
    signal.alarm(30)
    store.handle(ACCOUNTS, "a", Deposit(1))
    os._exit(0)
print(os.wait()[1], store.load(ACCOUNTS, "a")[1])
"""
    with python(store_broker, "-c", PRELUDE + program) as process:
        assert process.communicate(timeout=60) == ("0 2\n", "")


def test_a_store_that_predates_gevent_opens_again_once_it_is_idle_and_cooperates(store_broker: InProcessBroker) -> None:
    program = """
import asyncio, gevent
from gevent import monkey

store.append("a", [Opened("Ann")])
with store.start(lambda _: asyncio.Event().wait()):
    monkey.patch_all(ssl=False)
    try:
        store.load(ACCOUNTS, "a")
    except RuntimeError as error:
        print("patch_all" in str(error))
print(store.load(ACCOUNTS, "a")[1])

async def wait_for_greenlet(_):
    while not greenlet.dead:
        await asyncio.sleep(0.01)

greenlet = gevent.spawn(gevent.sleep, 0.05)
store.run(wait_for_greenlet)  # it ends only if the call lets other greenlets run
greenlet = gevent.spawn(gevent.sleep, 0.05)
store.start(wait_for_greenlet).wait()
print("cooperated")
"""
    with python(store_broker, "-c", PRELUDE + program) as process:
        assert process.communicate(timeout=60)[0] == "True\n1\ncooperated\n"
