"""The cost of ACLs, quotas and the audit log for small requests: `python -m bench.guarded`.

One broker has all three enabled and one has none; both get the same one-record requests in interleaved rounds. The
memory that a process happens to get changes its rate by up to a fifth, so both are restarted regularly.
"""

from __future__ import annotations

import argparse
import shutil
import sys
import tempfile
from pathlib import Path
from statistics import median

from bench.rows import Scale, SmallProduce
from bench.sides import Side
from moldau.client.admin.acls import create_acls
from moldau.client.admin.quotas import alter_quotas
from moldau.client.config import Connection
from moldau.core.config.broker_config import STANDARD_AUTHORIZER
from moldau.security.acl_text import parse

CONNECTIONS = 10
STARTS = 5
LEAST_RATE = 0.9  # relative to the broker without them
PLENTY = 1e12  # bytes per second: a quota that is tracked but never throttles
ADMIN = "127.0.0.1"
ENTRIES = f"""
allow User:ANONYMOUS all on cluster from {ADMIN}
allow User:ANONYMOUS all on topic prefixed small
""" + "".join(f"allow User:u{number} read on topic prefixed team-{number}.\n" for number in range(1000))


def guarded(directory: Path) -> Side:
    """A broker with ACLs, quotas and the audit log."""
    side = Side("moldau", directory / "guarded")
    side.broker.configs |= {"authorizer.class.name": STANDARD_AUTHORIZER, "moldau.audit.dir": str(directory / "audit")}
    side.broker.configs["super.users"] = "User:ANONYMOUS"  # until its ACLs exist
    side.broker.start()
    connection = Connection.build(side.broker.bootstrap, "")
    create_acls(connection, parse(ENTRIES))
    alter_quotas(connection, {"user": None}, {"producer_byte_rate": PLENTY})
    side.broker.stop()
    del side.broker.configs["super.users"]
    side.broker.start()
    return side


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m bench.guarded", description=__doc__)
    parser.add_argument("--quick", action="store_true", help="short rounds: to try it")
    scale = Scale.quick() if parser.parse_args().quick else Scale(rounds=3, seconds=2.0, warm_up_seconds=2.0)
    directory = Path(tempfile.mkdtemp(prefix="moldau-bench-"))
    sides = {"plain": Side("moldau", directory / "plain")}
    try:
        sides["plain"].broker.start()
        sides["guarded"] = guarded(directory)
        rounds: dict[str, list[dict[str, float]]] = {name: [] for name in sides}
        for start in range(STARTS):
            row = SmallProduce(CONNECTIONS, "page-cache")
            row.name += f"-{start}"
            for side in sides.values():
                if start:
                    side.broker.stop()
                    side.broker.start()
                row.warm_up(side, scale)
            for number in range(scale.rounds):
                for name, side in sides.items():
                    values = row.measure(side, scale, number).values
                    rounds[name].append({"rate": values[row.rate], "cpu": values[row.cpu]})
    finally:
        for side in sides.values():
            side.close()
        shutil.rmtree(directory, ignore_errors=True)
    found = {
        name: {key: median(each[key] for each in some) for key in ("rate", "cpu")} for name, some in rounds.items()
    }
    for name, one in found.items():
        print(f"{name:<8} {one['rate']:>8.0f} requests/s  {one['cpu']:.1f} us of CPU each")
    ratio = found["guarded"]["rate"] / found["plain"]["rate"]
    print(f"with ACLs, quotas and audit log: {ratio:.2f} of the rate (at least {LEAST_RATE})")
    return 0 if ratio >= LEAST_RATE else 1


if __name__ == "__main__":
    sys.exit(main())
