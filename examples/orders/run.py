"""Runs platform.toml without the console. The broker's data and the view's database are in --data-dir."""

from __future__ import annotations

import argparse
import json
import sys
from pathlib import Path

from sqlalchemy import create_engine
from views import list_orders

sys.path.append(str(Path(__file__).absolute().parents[1]))
from launcher import moldau_up

HERE = Path(__file__).parent


def main(options: argparse.Namespace) -> None:
    data = Path(options.data_dir)
    flags = ["--without=console", *(["--once"] if options.once else [])]
    settings = {"bootstrap": options.bootstrap}
    with moldau_up(HERE, data, *flags, settings=settings, ORDERS_PORT=str(options.port)) as platform:
        if not options.once:
            print(platform.wait_for("orders at http.*")[0], flush=True)
        platform.wait()
    if options.once:
        rows = list_orders(create_engine(f"sqlite:///{data / 'view.db'}"))
        print("\n".join(map(json.dumps, rows)) or "no orders yet; without --once the service takes them")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("-b", "--bootstrap", metavar="HOST:PORT", help="use a running Moldau broker")
    parser.add_argument("--data-dir", default="orders-data", help="default: %(default)s")
    parser.add_argument(
        "--port", type=int, default=8080, help="of the service; 0 takes a free one. Default: %(default)s"
    )
    parser.add_argument("--once", action="store_true", help="bring the view up to date, print it, and end")
    main(parser.parse_args())
