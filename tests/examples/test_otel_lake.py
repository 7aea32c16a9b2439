"""The OpenTelemetry SDK sends logs. After kills of worker and broker, the table has each record of the topic once."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import pytest

from moldau.client.config import Connection
from tests.examples.test_syslog_archive import is_open
from tests.support.apps.connect_rig import ConnectRig
from tests.support.apps.example_project import FREE_PORTS, copy_of, sample
from tests.support.apps.iceberg_lake import TABLE, Lake, s3_properties
from tests.support.apps.s3_server import ACCESS_KEY, BUCKET, SECRET_KEY, S3Server
from tests.support.brokers.ports import free_port

pytestmark = [pytest.mark.external, pytest.mark.timeout(420)]


@pytest.mark.parametrize(
    "kills", [(), pytest.param(("connect", "broker"), marks=pytest.mark.prove)], ids=["plain", "kills"]
)
def test_each_record_is_stored_once(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, kills: tuple[str, ...]) -> None:
    project = copy_of("otel_lake", tmp_path / "project")
    port = free_port()
    data = project.directory / "data"

    def send(first: int) -> None:
        project.wait_for(lambda: is_open(port), "listener")
        sample(project, str(first))

    def stored() -> list[int]:
        with Lake(data, s3_properties(store.url)) as lake:
            return sorted(row["order"] for row in lake.rows()) if lake.catalog.table_exists(TABLE) else []

    with S3Server(tmp_path / "store") as store, project.cleaned_up():
        variables = {
            "AWS_ACCESS_KEY_ID": ACCESS_KEY,
            "AWS_SECRET_ACCESS_KEY": SECRET_KEY,
            "AWS_EC2_METADATA_DISABLED": "true",
            "S3_URL": store.url,
            "S3_BUCKET": BUCKET,
            "OTLP_ADDRESS": f"127.0.0.1:{port}",
        }
        for name, value in variables.items():
            monkeypatch.setenv(name, value)
        project.start(*FREE_PORTS, **variables)
        monkeypatch.setenv("OTEL_EXPORTER_OTLP_ENDPOINT", f"http://127.0.0.1:{port}")
        monkeypatch.setenv("OTEL_EXPORTER_OTLP_TIMEOUT", "60")
        send(0)
        project.wait_for(stored, "first commit")
        for number, part in enumerate(kills):
            send(200 * number + 100)
            project.kill_part(part)  # The sink has these records in its buffer.
            send(200 * number + 200)
            project.wait_for(lambda last=200 * number + 299: last in stored(), f"commit after the kill of {part}")
        bootstrap = json.loads((data / "addresses.json").read_text())["bootstrap"]
        values = ConnectRig(tmp_path, Connection.build(bootstrap, "")).values("logs")
        orders = sorted(json.loads(value)["order"] for value in values)
        assert project.stop() == 0, project.output
        assert set(orders) == set(range(200 * len(kills) + 100))
        assert stored() == orders
        report = subprocess.check_output([sys.executable, project.directory / "report.py"], text=True)
    assert report == f"{len(orders) // 10} error payment failed\n{len(orders) // 10 * 9} info order shipped\n"
