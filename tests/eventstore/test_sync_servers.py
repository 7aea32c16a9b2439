"""`SyncStore` in uWSGI, and in gunicorn with gevent."""

from __future__ import annotations

import os
import signal
import socket
import subprocess
import sys
import urllib.request
import uuid
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.support.brokers.in_process import InProcessBroker
from tests.support.scale import prove_after_first

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[2]
APP = "tests.support.apps.wsgi_accounts:app"
GUNICORN = f"gunicorn --preload --workers=2 --worker-class=gevent --bind=fd://FD {APP}"
UWSGI = f"pyuwsgi --processes=2 --need-app --die-on-term --http-socket=fd://FD --module={APP}"
COMMANDS = {
    "gevent-late": GUNICORN,
    "gevent-early": f"{GUNICORN} --config=patch.py",
    "uwsgi": f"{UWSGI} --master",
    "uwsgi-threads": f"{UWSGI} --master --threads=3",
    "uwsgi-no-master": UWSGI,
    "uwsgi-lazy": f"{UWSGI} --master --lazy-apps",
    "uwsgi-hooks": f"{UWSGI} --master --py-call-uwsgi-fork-hooks",
}


@dataclass
class Server:
    process: subprocess.Popen[bytes]
    port: int

    def get(self, path: str) -> str:
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with opener.open(f"http://127.0.0.1:{self.port}/{path}", timeout=60) as response:
            return str(response.read().decode())


@contextmanager
def serving(broker: InProcessBroker, directory: Path, kind: str, at_import: str) -> Iterator[Server]:
    (directory / "patch.py").write_text("from gevent import monkey\nmonkey.patch_all()\n")
    variables = {"TOPIC": uuid.uuid4().hex, "SERVERS": f"127.0.0.1:{broker.port}", "AT_IMPORT": at_import}
    with socket.create_server(("127.0.0.1", 0)) as listener:
        program, *arguments = COMMANDS[kind].replace("FD", str(listener.fileno())).split()
        with subprocess.Popen(
            [Path(sys.executable).with_name(program), *arguments],
            cwd=directory,
            env={**os.environ, **variables, "PYTHONPATH": str(ROOT)},
            stdin=subprocess.DEVNULL,
            pass_fds=[listener.fileno()],
            start_new_session=True,
        ) as process:
            try:
                yield Server(process, listener.getsockname()[1])
            finally:
                with suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGKILL)


@pytest.mark.parametrize(
    ("kind", "at_import"),
    [
        *prove_after_first(
            [
                ("gevent-late", "busy"),
                ("gevent-early", "busy"),
                ("gevent-early", "unused"),
                ("gevent-early", "used"),
                ("gevent-late", "unused"),
                ("gevent-late", "used"),
            ]
        ),
        *prove_after_first(
            [
                ("uwsgi", "used"),
                ("uwsgi", "unused"),
                ("uwsgi-hooks", "busy"),
                ("uwsgi-lazy", "busy"),
                ("uwsgi-no-master", "used"),
                ("uwsgi-threads", "used"),
            ]
        ),
    ],
)
def test_workers_run_calls_and_background_jobs(
    store_broker: InProcessBroker, tmp_path: Path, capfd: pytest.CaptureFixture[str], kind: str, at_import: str
) -> None:
    with serving(store_broker, tmp_path, kind, at_import) as server:
        with ThreadPoolExecutor(6) as pool:
            assert sorted(map(int, pool.map(server.get, ["deposit"] * 18))) == list(range(2, 20))
        assert server.get("cooperate") == "done"
        assert server.get("subscribe") == "1"
        assert server.get("project") == "1"
        server.process.terminate()
        server.process.wait(60)
    log = capfd.readouterr().err
    assert "Traceback" not in log, log


def test_a_job_in_the_master_of_uwsgi_is_rejected(
    store_broker: InProcessBroker, tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    with serving(store_broker, tmp_path, "uwsgi", "busy") as server:
        assert server.process.wait(60) != 0
    assert "cannot start before uWSGI forks" in capfd.readouterr().err
