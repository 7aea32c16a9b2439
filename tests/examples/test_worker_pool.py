"""The worker pool, with the commands of its page."""

import hashlib
import sys
from pathlib import Path

import pytest

from tests.interop.commands.test_cli import Shell
from tests.support.cli.projects import running
from tests.support.waiting import wait_until

EXAMPLE = Path(__file__).parents[2] / "examples" / "worker_pool"


@pytest.mark.external
def test_every_job_is_done_or_becomes_a_dead_letter(tmp_path):
    data = tmp_path / "data"
    with running([sys.executable, "-m", "moldau", "up"], EXAMPLE, data, {"PLATFORM_DATA": str(data)}) as addresses:
        moldau = Shell(addresses["bootstrap"])
        moldau("produce", "files", stdin=b"workers.py\n.\nmissing.txt\n")
        deliveries = {
            letter["value"]: header["value"]
            for letter in moldau.json("consume", "dlq.files", "-n", "2")
            for header in letter["headers"]
            if header["key"] == "__dlq.errors.delivery.count"
        }
        assert deliveries == {".": "1", "missing.txt": "3"}
        wait_until(lambda: moldau.json("group", "describe", "hashers")["lag"] == 0, "no job is left")
    assert hashlib.sha256((EXAMPLE / "workers.py").read_bytes()).hexdigest() in (tmp_path / "up.out").read_text()
