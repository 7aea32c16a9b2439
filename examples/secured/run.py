"""Runs the steps of README.md in a temporary directory, and shows the audit log.

Exits with 0 if both pipelines ran, and blue could read red's shared topic but not write to it.
"""

from __future__ import annotations

import argparse
import json
import os
import secrets
import subprocess
import sys
import tempfile
from pathlib import Path

sys.path.append(str(Path(__file__).absolute().parents[1]))
from launcher import moldau_up

HERE = Path(__file__).absolute().parent
ADMIN = """bootstrap.servers={address}
security.protocol=SASL_SSL
ssl.ca.location=certs/ca.pem
sasl.mechanism=PLAIN
sasl.username=admin
sasl.password={password}
"""


def moldau(data: Path, line: str, *, lines: str = "", check: bool = True) -> int:
    """Run a command in `data`, as admin unless it names another login."""
    print(f"$ moldau {line}", flush=True)
    variables = {key: value for key, value in os.environ.items() if key != "MOLDAU_BOOTSTRAP"}
    variables["MOLDAU_COMMAND_CONFIG"] = "admin.properties"
    command = [sys.executable, "-m", "moldau", *line.split()]
    return subprocess.run(command, cwd=data, env=variables, input=lines, text=True, check=check).returncode


def run_pipeline(data: Path, team: str) -> None:
    print(f"$ TEAM={team} moldau up team.toml --once", flush=True)
    command = [sys.executable, "-m", "moldau", "up", str(HERE / "team.toml"), "--once"]
    subprocess.run(command, env={**os.environ, "TEAM": team, "PLATFORM_DATA": str(data)}, stdout=sys.stderr, check=True)
    rows = [json.loads(line) for line in (data / team / "totals.jsonl").read_text().splitlines()]
    print(f"totals of {team}: { {row['product']: row['total'] for row in sorted(rows, key=lambda row: row['total'])} }")


def show_denials(audit: Path) -> None:
    events = [json.loads(line) for path in sorted(audit.iterdir()) for line in path.read_text().splitlines()]
    for event in events:
        if event["type"] == "moldau.audit.authorization":
            data = event["data"]
            what = ", ".join(f"{each['operation']} {each['resource']} {each['name']}" for each in data["denied"])
            print(f"{event['time'][11:23]}  {data['principal']}  {data['host']}  {data['request']}: {what}")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--one-team", action="store_true", help="stop after red's pipeline")
    one_team = parser.parse_args().one_team
    with tempfile.TemporaryDirectory(prefix="secured-") as folder:
        data, password = Path(folder), secrets.token_urlsafe()
        moldau(data, "cert ca --dir certs")
        moldau(data, "cert issue broker --host 127.0.0.1 --dir certs")
        free_port = {"broker.listener": "SASL_SSL://127.0.0.1:0"}
        with moldau_up(HERE, data, "--without=console", settings=free_port, ADMIN_PASSWORD=password) as platform:
            address = platform.addresses()["broker"]
            (data / "admin.properties").write_text(ADMIN.format(address=address, password=password))

            moldau(data, "tenant create red --partitions 200 --storage 50GiB --save red.properties")
            run_pipeline(data, "red")
            if one_team:
                return 0
            moldau(data, "tenant create blue --partitions 200 --storage 50GiB --save blue.properties")
            run_pipeline(data, "blue")
            moldau(data, "tenant share red orders --with blue --as red-orders")

            moldau(data, "topic list --command-config blue.properties")
            moldau(data, "consume red-orders --exit --command-config blue.properties")
            denied = moldau(data, "produce red-orders --command-config blue.properties", lines="{}\n", check=False)
            moldau(data, "tenant list")
        print("The denied requests in the audit log:", flush=True)
        show_denials(data / "audit")
        sys.stdout.flush()
        moldau(data, "audit verify audit")
    return 0 if denied else 1


if __name__ == "__main__":
    sys.exit(main())
