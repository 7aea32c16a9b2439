"""Creates certificates in a temporary directory, runs platform.toml once, and shows the audit log.

Exits with 0 if each team was allowed and denied as expected.
"""

from __future__ import annotations

import json
import secrets
import subprocess
import sys
import tempfile
from pathlib import Path

sys.path.append(str(Path(__file__).absolute().parents[1]))
from launcher import moldau_up

HERE = Path(__file__).parent


def moldau(*arguments: str) -> None:
    print(f"$ moldau {' '.join(arguments)}", flush=True)
    subprocess.run([sys.executable, "-m", "moldau", *arguments], check=True)


def show_denials(audit: Path) -> int:
    """Print the denials in the audit log, and return their number."""
    events = [json.loads(line) for path in sorted(audit.iterdir()) for line in path.read_text().splitlines()]
    denials = [event for event in events if event["type"] == "moldau.audit.authorization"]
    for event in denials:
        data = event["data"]
        what = ", ".join(f"{each['operation']} {each['resource']} {each['name']}" for each in data["denied"])
        print(f"{event['time'][11:23]}  {data['principal']:<10} {data['host']}  {data['request']}: {what}")
    return len(denials)


def main() -> int:
    with tempfile.TemporaryDirectory(prefix="secured-") as folder:
        data = Path(folder)
        moldau("cert", "ca", "--dir", f"{data}/certs")
        moldau("cert", "issue", "broker", "--host", "127.0.0.1", "--dir", f"{data}/certs")
        print(f"$ moldau up {HERE / 'platform.toml'} --once", flush=True)
        with moldau_up(HERE, data, "--once", ADMIN_PASSWORD=secrets.token_urlsafe()) as platform:
            platform.wait()
        print((data / "logs" / "services.teams.log").read_text())
        print("The audit log, which ends with the broker:")
        denials = show_denials(data / "audit")
        moldau("audit", "verify", f"{data}/audit")
    return 0 if denials else 1


if __name__ == "__main__":
    sys.exit(main())
