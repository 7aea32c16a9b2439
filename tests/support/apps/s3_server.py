"""A real S3 server: conda-forge's build of MinIO, in the user's cache.

`python -m tests.support.apps.s3_server fetch` installs it with micromamba.
"""

from __future__ import annotations

import base64
import subprocess
import sys
from contextlib import suppress
from pathlib import Path
from typing import Any, Self

from obstore.exceptions import BaseError
from obstore.store import S3Store

from moldau.core.log.remote.config import ENABLE, ENDPOINT, URL, RemoteConfig
from tests.support import peer
from tests.support.brokers.ports import free_port
from tests.support.brokers.process import cpu_seconds_of
from tests.support.requirements import need, unavailable
from tests.support.waiting import wait_until

PACKAGE = "minio-server"
BUCKET = "lake"
ACCESS_KEY = "moldau-tests"
SECRET_KEY = "moldau-tests-secret"
KMS_KEY = "tests"

_ENVIRONMENT = {
    "MINIO_ROOT_USER": ACCESS_KEY,
    "MINIO_ROOT_PASSWORD": SECRET_KEY,
    "MINIO_KMS_SECRET_KEY": f"{KMS_KEY}:{base64.b64encode(bytes(range(32))).decode()}",
    # It must not contact its maker.
    "MINIO_UPDATE": "off",
    "MINIO_CALLHOME_ENABLE": "off",
    "MINIO_BROWSER": "off",
}


def _server() -> Path:
    return peer.home().with_name("minio") / "bin" / "minio"


def fetch() -> None:
    """Install it, unless it is there. Raises CalledProcessError or FileNotFoundError."""
    if not _server().exists():
        home = str(_server().parents[1])
        channel = ["-c", "conda-forge", "--override-channels"]
        subprocess.run(["micromamba", "create", "-y", "-q", "-p", home, *channel, PACKAGE], check=True)


def settings_for(url: str) -> dict[str, str]:
    """For S3Sink. With an address and static credentials, it contacts nothing else."""
    login = {"aws.access.key.id": ACCESS_KEY, "aws.secret.access.key": SECRET_KEY}
    return {"store.url": url, "s3.bucket.name": BUCKET, **login}


def remote_config(endpoint: str, url: str = f"s3://{BUCKET}/moldau", **more: Any) -> RemoteConfig:
    """For tiered storage. With an address and static credentials, it contacts nothing else."""
    login = {"access_key": ACCESS_KEY, "secret_key": SECRET_KEY}
    return RemoteConfig(enabled=True, url=url, endpoint=endpoint, **{**login, **more})


def broker_settings(endpoint: str, prefix: str = "moldau") -> dict[str, str]:
    """The same for a broker process."""
    return {
        ENABLE: "true",
        URL: f"s3://{BUCKET}/{prefix}",
        ENDPOINT: endpoint,
        "moldau.remote.storage.s3.access.key.id": ACCESS_KEY,
        "moldau.remote.storage.s3.secret.access.key": SECRET_KEY,
    }


def client_for(url: str) -> S3Store:
    return S3Store(
        BUCKET,
        config={"endpoint": url, "aws_endpoint_url_s3": url},
        client_options={"allow_http": True},
        retry_config={"max_retries": 0},
        credential_provider=lambda: {"access_key_id": ACCESS_KEY, "secret_access_key": SECRET_KEY, "expires_at": None},
    )


def download(client: S3Store, prefix: str, directory: Path) -> list[Path]:
    """Copy the objects below `prefix` to files with their keys as paths."""
    keys = [each["path"] for page in client.list(prefix) for each in page]
    for key in keys:
        (directory / key).parent.mkdir(parents=True, exist_ok=True)
        (directory / key).write_bytes(client.get(key).bytes())
    return [directory / key for key in keys]


class S3Server:
    """A server on 127.0.0.1 with the empty bucket `BUCKET`. It runs inside `with`.

    `wrapper` is a command that runs the server in its own process, such as `nice`.
    """

    def __init__(self, directory: Path, wrapper: tuple[str, ...] = ()) -> None:
        if not _server().exists():
            unavailable("MinIO (python -m tests.support.apps.s3_server fetch)")
        self._directory = directory
        self._wrapper = wrapper
        self._address = f"127.0.0.1:{free_port()}"
        self._process: subprocess.Popen[bytes] | None = None
        self.url = f"http://{self._address}"
        self.settings = settings_for(self.url)
        self.client = client_for(self.url)
        (directory / "data" / BUCKET).mkdir(parents=True)

    def start(self) -> None:
        command = [str(_server()), "server", "--quiet", "--address", self._address, str(self._directory / "data")]
        log = self._directory / "log"
        with log.open("ab") as output:
            environment = {**_ENVIRONMENT, "HOME": str(self._directory)}
            self._process = subprocess.Popen([*self._wrapper, *command], env=environment, stdout=output, stderr=output)

        def responds() -> bool:
            assert self._process.poll() is None, f"MinIO did not start: {log.read_text()}"
            with suppress(BaseError, OSError):
                self.client.list_with_delimiter()
                return True
            return False

        try:
            wait_until(responds, state=log.read_text, timeout_s=120)
        except AssertionError:
            self.kill()
            raise

    def kill(self) -> None:
        if self._process is not None:
            self._process.kill()
            self._process.wait()

    def create_locked_bucket(self, name: str) -> None:
        """It has versioning, and Object Lock keeps each version for a day."""
        need("curl")
        rule = "<Rule><DefaultRetention><Mode>COMPLIANCE</Mode><Days>1</Days></DefaultRetention></Rule>"
        enabled = "<ObjectLockEnabled>Enabled</ObjectLockEnabled>"
        lock = f"<ObjectLockConfiguration>{enabled}{rule}</ObjectLockConfiguration>"
        put = ["curl", "-sSf", "-X", "PUT", "--noproxy", "*", "-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD"]
        put += ["--aws-sigv4", "aws:amz:us-east-1:s3", "--user", f"{ACCESS_KEY}:{SECRET_KEY}"]
        subprocess.run([*put, "-H", "x-amz-bucket-object-lock-enabled: true", f"{self.url}/{name}"], check=True)
        subprocess.run([*put, "--data-binary", lock, f"{self.url}/{name}?object-lock="], check=True)

    def cpu_seconds(self) -> float:
        assert self._process is not None
        return cpu_seconds_of(self._process.pid)

    def download(self, prefix: str, directory: Path) -> list[Path]:
        return download(self.client, prefix, directory)

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()


if __name__ == "__main__":
    if sys.argv[1:] != ["fetch"]:
        sys.exit("usage: python -m tests.support.apps.s3_server fetch")
    fetch()
