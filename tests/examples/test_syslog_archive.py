"""The syslog archive: `logger` sends, and DuckDB reads each message once, without its private data."""

from __future__ import annotations

import socket
import subprocess
from pathlib import Path

import duckdb
import pytest

from tests.support.apps.example_project import FREE_PORTS, copy_of, sample
from tests.support.apps.fake_s3 import FakeS3
from tests.support.apps.s3_server import ACCESS_KEY, BUCKET, SECRET_KEY, S3Server, client_for, download
from tests.support.brokers.ports import free_port
from tests.support.requirements import need

REDACTED = {
    3: ("info", "confirmed to [REDACTED]"),
    6: ("error", "declined for card [REDACTED]"),
    9: ("warning", "retried with token=[REDACTED]"),
}


def is_open(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


@pytest.mark.timeout(420)
@pytest.mark.parametrize(
    "kind", [pytest.param("fake", marks=pytest.mark.external), pytest.param("real", marks=pytest.mark.prove)]
)
def test_messages_are_stored_redacted(tmp_path: Path, kind: str) -> None:
    project = copy_of("syslog_archive", tmp_path / "project")
    port = free_port()
    logger = [need("logger"), "--tcp", "--server", "127.0.0.1", "--port", str(port), "--prio-prefix", "--tag", "shop"]
    with FakeS3() if kind == "fake" else S3Server(tmp_path / "store") as store, project.cleaned_up():
        login = {"AWS_ACCESS_KEY_ID": ACCESS_KEY, "AWS_SECRET_ACCESS_KEY": SECRET_KEY}
        variables = {"S3_URL": store.url, "S3_BUCKET": BUCKET, "SYSLOG_ADDRESS": f"127.0.0.1:{port}", **login}
        project.start(*FREE_PORTS, "--set=up.drain.timeout.ms=40000", **variables)
        project.wait_for(lambda: is_open(port), "listener")
        subprocess.run(logger, input=sample(project), text=True, check=True)
        assert project.stop() == 0, project.output
        files = [str(path) for path in download(client_for(store.url), "topics/syslog", tmp_path / "files")]
    assert files, project.output
    assert "still under way" not in project.output  # the shutdown does not wait for the sink's flush interval
    query = """
        SELECT app, severity, message, epoch_ms(timestamp)::date = make_date(year::int, month::int, day::int)
        FROM read_parquet(?, union_by_name = true) ORDER BY split_part(message, ' ', 2)::int
    """
    texts = [REDACTED.get(number % 10, ("info", "shipped")) for number in range(100)]
    with duckdb.connect() as database:
        assert database.execute(query, [files]).fetchall() == [
            ("shop", severity, f"order {number} {text}", True) for number, (severity, text) in enumerate(texts)
        ]
