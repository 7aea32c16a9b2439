"""The logs of real parts under `moldau up`."""

import json
import re
import subprocess
import sys

import pytest

pytestmark = pytest.mark.slow

SHOP = """
import logging, os, msgspec
from moldau.eventstore import Subscription, SyncStore
class Placed(msgspec.Struct, tag="placed"): pass
store = SyncStore("orders", [Placed], bootstrap_servers=os.environ["MOLDAU_BOOTSTRAP"])
mails = Subscription("mails", retries=0)
@mails.on(Placed)
def confirm(recorded):
    logging.getLogger("shop").info("sending")
    print("printed")
    raise ValueError("no address")
if __name__ == "__main__":
    from opentelemetry import trace
    from opentelemetry.sdk.trace import TracerProvider
    trace.set_tracer_provider(TracerProvider())
    store.append("order-1", [Placed()])
    logging.getLogger("shop").error("late")
"""
PLATFORM = """
broker.listener = 0
services.order = {command = "python shop.py", once = true}
subscriptions.mails = {subscription = "shop:mails", store = "shop:store", listener = 0}
"""


def run_up(folder, *flags):
    (folder / "shop.py").write_text(SHOP)
    (folder / "platform.toml").write_text(PLATFORM)
    command = [sys.executable, "-m", "moldau", "up", "--once", *flags]
    return subprocess.run(command, cwd=folder, capture_output=True, text=True, timeout=120, check=False)


def test_messages_have_a_time_in_the_file_and_stay_plain_in_the_output(tmp_path):
    done = run_up(tmp_path)
    log = (tmp_path / ".moldau/logs/subscriptions.mails.log").read_text()
    assert re.search(r":\d\d,\d+ (WARN|ERROR) moldau.eventstore: .*order-1", log)
    assert re.search(r":\d\d,\d+ INFO moldau.cli: mails: events handled", log)
    assert "| mails: events handled" in done.stdout
    assert "| printed\n" in done.stdout
    assert "parked" in done.stderr
    assert "moldau.cli" not in done.stderr


def test_every_line_of_the_output_is_json(tmp_path):
    done = run_up(tmp_path, "--set", "up.log.format=json", "--set", "up.log.level=INFO")
    lines = [json.loads(line) for line in (done.stdout + done.stderr).splitlines()]
    own = {(line["logger"], line["message"]) for line in lines if line.get("part") == "subscriptions.mails"}
    assert own >= {("shop", "sending"), ("output", "printed")}
    service = [(line["level"], line["message"]) for line in lines if line.get("part") == "services.order"]
    assert service == [("ERROR", "late")]
    assert any("broker" in line for line in lines)
    failed, parked = (line for line in lines if line["logger"] == "moldau.eventstore" and "order-1" in line["message"])
    assert failed["trace_id"] == parked["trace_id"]
