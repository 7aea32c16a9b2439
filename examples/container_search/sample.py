"""Appends to the logs of two pods below the given directory, as containerd writes them."""

import json
import sys
from datetime import UTC, datetime
from pathlib import Path

TRACE = ["Traceback (most recent call last):", '  File "billing.py", line 7, in charge', "KeyError: 'currency'"]
LONG = "report " + "x" * 20_000  # the runtime splits it
PART_MAX = 16_384


def write(container: str, stream: str, lines: list[str]) -> None:
    path = Path(sys.argv[1], container, "0.log")
    path.parent.mkdir(parents=True, exist_ok=True)
    with path.open("a") as log:
        for line in lines:
            for start in range(0, len(line), PART_MAX):
                tag = "P" if start + PART_MAX < len(line) else "F"
                print(f"{datetime.now(UTC):%Y-%m-%dT%H:%M:%S.%fZ}", stream, tag, line[start:][:PART_MAX], file=log)


orders = [json.dumps({"level": "info", "msg": f"order {n} placed", "http": {"status": 201}}) for n in range(20)]
write("shop_web-1_6f1d2c3a/app", "stdout", orders)
write("shop_billing-1_0b7e9a54/worker", "stdout", [LONG])
write("shop_billing-1_0b7e9a54/worker", "stderr", TRACE)
