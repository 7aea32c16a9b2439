"""A real Prometheus on a free port: the configuration of `deploy/`, with other targets and a shorter interval."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from urllib.parse import urlencode
from urllib.request import urlopen

import yaml

from tests.support import requirements
from tests.support.brokers.ports import free_port
from tests.support.deploy.deploy_files import DEPLOY
from tests.support.waiting import wait_until


class Prometheus:
    """Where to ask."""

    def __init__(self, port: int) -> None:
        self.port = port

    def get(self, path: str, **query: str) -> Any:
        with urlopen(f"http://127.0.0.1:{self.port}/api/v1/{path}?{urlencode(query)}", timeout=30) as answer:
            return json.load(answer)["data"]

    def query(self, expression: str) -> list[dict[str, Any]]:
        """The samples of an expression now. Raises HTTPError for one that is wrong."""
        found: list[dict[str, Any]] = self.get("query", query=expression)["result"]
        return found

    def answers(self) -> bool:
        try:
            self.get("status/buildinfo")
        except OSError:
            return False
        return True


@contextmanager
def running(directory: Path, targets: Mapping[str, Sequence[str]]) -> Iterator[Prometheus]:
    """`targets`: HOST:PORT by job. Skips the test where there is no Prometheus."""
    program = requirements.need("prometheus")
    config = yaml.safe_load((DEPLOY / "prometheus.yml").read_text())
    config["global"] = {"scrape_interval": "1s", "evaluation_interval": "1s"}
    config["rule_files"] = [str(DEPLOY / name) for name in config["rule_files"]]
    del config["alerting"]  # nobody is told
    for job in config["scrape_configs"]:
        del job["file_sd_configs"]
        job["static_configs"] = [{"targets": list(targets[job["job_name"]])}]
    path = directory / "prometheus.yml"
    path.write_text(yaml.safe_dump(config))
    found = Prometheus(free_port())
    command = [
        program,
        f"--config.file={path}",
        f"--storage.tsdb.path={directory / 'prometheus'}",
        f"--web.listen-address=127.0.0.1:{found.port}",
    ]
    with (directory / "prometheus.log").open("wb") as log:
        process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
    try:
        wait_until(found.answers, "Prometheus answers")
        yield found
    finally:
        process.terminate()
        process.wait(30)
