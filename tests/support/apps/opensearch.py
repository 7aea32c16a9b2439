"""A real OpenSearch, for `prove` tests: conda-forge's build, in the user's cache. It has no security plugin.

`python -m tests.support.apps.opensearch fetch` installs it with micromamba.
"""

from __future__ import annotations

import os
import pwd
import shutil
import subprocess
import sys
import tempfile
from contextlib import suppress
from pathlib import Path
from typing import Any, Self

from moldau.core.net.http_client import HttpFailure
from tests.support import peer
from tests.support.apps.fake_search import CONTENT_MAX, SearchApi
from tests.support.brokers.ports import free_port
from tests.support.requirements import unavailable
from tests.support.waiting import wait_until

PACKAGE = "opensearch>=3"
_INSIDE = Path("libexec/opensearch")
_JVM_OPTIONS = """\
-Xms400m
-Xmx400m
-XX:+UseSerialGC
-XX:TieredStopAtLevel=1
-javaagent:agent/opensearch-agent.jar
-Djava.io.tmpdir=${OPENSEARCH_TMPDIR}
"""


def _home() -> Path:
    return peer.home().with_name("opensearch")


def fetch() -> None:
    """Install it, unless it is there. Raises CalledProcessError or FileNotFoundError."""
    if not (_home() / _INSIDE).exists():
        channel = ["-c", "conda-forge", "--override-channels"]
        subprocess.run(["micromamba", "create", "-y", "-q", "-p", str(_home()), *channel, PACKAGE], check=True)


def _link(source: str, target: str) -> None:
    try:
        os.link(source, target)
    except OSError:
        shutil.copy2(source, target)


class OpenSearch(SearchApi):
    """One node on loopback, started by `with`. Its data and port outlast `kill`."""

    def __init__(self) -> None:
        if not (_home() / _INSIDE).exists():
            unavailable("OpenSearch (python -m tests.support.apps.opensearch fetch)")
        self._port = free_port()
        self.url = f"http://127.0.0.1:{self._port}"
        self._process: subprocess.Popen[bytes] | None = None

    def __enter__(self) -> Self:
        self._directory = Path(tempfile.mkdtemp(prefix="moldau-opensearch-"))
        try:
            self._install()
            self.start()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()
        shutil.rmtree(self._directory)

    def start(self, timeout_s: float = 900) -> None:
        """Returns when all shards are recovered."""
        environment = {
            "PATH": os.defpath,
            "OPENSEARCH_JAVA_HOME": str(self._prefix / "lib" / "jvm"),
            "OPENSEARCH_PATH_CONF": str(self._directory / "config"),
            "OPENSEARCH_TMPDIR": str(self._directory / "tmp"),
        }
        log = self._directory / "out.log"
        home = self._prefix / _INSIDE
        with log.open("ab") as out:
            self._process = subprocess.Popen(
                [home / "bin" / "opensearch"], cwd=home, env=environment, stdout=out, stderr=out, **self._user
            )

        def has_recovered() -> bool:
            assert self._process.poll() is None, f"OpenSearch did not start:\n{log.read_text()[-4000:]}"
            with suppress(HttpFailure, AssertionError):
                self.call("GET", "/_cluster/health?wait_for_status=yellow&timeout=5s")
                return True
            return False

        wait_until(has_recovered, state=lambda: log.read_text()[-4000:], timeout_s=timeout_s)

    def kill(self) -> None:
        if self._process is not None:
            self._process.kill()
            self._process.wait()

    def _install(self) -> None:
        directory = self._directory
        self._prefix = _home()
        config = Path(shutil.copytree(_home() / _INSIDE / "config", directory / "config"))
        (config / "jvm.options").write_text(_JVM_OPTIONS)
        settings = {
            "discovery.type": "single-node",
            "network.host": "127.0.0.1",
            "http.port": self._port,
            "transport.port": free_port(),
            "http.max_content_length": f"{CONTENT_MAX}b",
            "path.data": directory / "data",
            "path.logs": directory / "logs",
            "cluster.routing.allocation.disk.threshold_enabled": "false",
        }
        (config / "opensearch.yml").write_text("".join(f"{name}: {value}\n" for name, value in settings.items()))
        (directory / "tmp").mkdir()
        self._user: dict[str, Any] = {}
        if os.geteuid() == 0:  # it must run as another user, who cannot read root's cache
            nobody = pwd.getpwnam("nobody")
            self._user = {"user": nobody.pw_uid, "group": nobody.pw_gid, "extra_groups": []}
            for path in (directory, *directory.rglob("*")):
                os.chown(path, nobody.pw_uid, nobody.pw_gid)
            self._prefix = Path(shutil.copytree(_home(), directory / "prefix", symlinks=True, copy_function=_link))
            (self._prefix / _INSIDE / "plugins").mkdir(exist_ok=True)  # the package lacks it


if __name__ == "__main__":
    if sys.argv[1:] != ["fetch"]:
        sys.exit("usage: python -m tests.support.apps.opensearch fetch")
    fetch()
