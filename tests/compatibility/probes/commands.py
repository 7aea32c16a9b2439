"""Observes the exit codes and the JSON of the commands in `inputs/commands.txt`."""

import os
import re
import shlex
import shutil
from contextlib import contextmanager
from decimal import Decimal
from pathlib import Path

from confluent_kafka import Producer

from moldau.testing import ThreadedBroker
from tests.compatibility.exact_json import decode
from tests.compatibility.inputs.shop import START_MS
from tests.compatibility.probes.harness import INPUTS, moldau, run_command, running_up
from tests.support.brokers.ports import free_port
from tests.support.waiting import wait_until

TYPE_NAMES = {
    str: "string",
    int: "number",
    Decimal: "number",
    bool: "boolean",
    type(None): "null",
    list: "list",
    dict: "object",
}
# These members hold generated ids, or messages whose wording may change.
VARYING_MEMBERS = {"id", "cluster_id", "producer_id", "port", "anchor", "why", "error"}
TIME_MEMBERS = {"time", "started"}


@contextmanager
def running_platform():
    """Run `moldau up` in this folder, and point all commands at its servers."""
    shutil.copytree(INPUTS / "platform", ".", dirs_exist_ok=True)
    os.environ["METRICS"] = f"127.0.0.1:{free_port()}"
    with running_up() as addresses:
        for part in ("bootstrap", "registry", "connect"):
            os.environ[f"MOLDAU_{part.upper()}"] = addresses[part]
        os.environ["MOLDAU_COMMAND_CONFIG"] = "operator.properties"
        yield


def produce_records():
    moldau("topic", "create", "orders", "-X", "retention.ms=-1")
    login = dict(line.split("=") for line in Path("operator.properties").read_text().splitlines())
    producer = Producer({"bootstrap.servers": os.environ["MOLDAU_BOOTSTRAP"], "transactional.id": "writer", **login})
    producer.init_transactions(120)
    producer.begin_transaction()
    producer.produce("orders", '{"id": 1, "price": 19.90}', "ann", timestamp=START_MS, headers={"from": "shop"})
    producer.produce("orders", '{"id": 2}', b"\xff", timestamp=START_MS + 1)
    producer.produce("lines", '"one"', timestamp=START_MS)
    producer.commit_transaction(120)


def stable_values(output, name=""):
    """Return JSON data in which the values that vary between runs are replaced with their type."""
    if isinstance(output, dict):
        return {name: stable_values(member, name) for name, member in output.items()}
    if isinstance(output, list):
        return [stable_values(element, name) for element in output]
    if name in VARYING_MEMBERS:
        return f"<{TYPE_NAMES[type(output)]}>"
    if name in TIME_MEMBERS and isinstance(output, str):
        return re.sub(r"\d", "9", re.sub(r"\.\d+", "", output))  # a fraction of zero may be left out
    return re.sub(r"(?<=127\.0\.0\.1:)\d+", "<port>", output) if isinstance(output, str) else output


def typed_paths(output, path=""):
    """Yield the path and the type of everything in JSON data. All elements of a list have the same path."""
    yield path or ".", TYPE_NAMES[type(output)]
    if isinstance(output, dict):
        for name, member in output.items():
            yield from typed_paths(member, f"{path}.{name}")
    elif isinstance(output, list):
        for element in output:
            yield from typed_paths(element, f"{path}[]")


def shape(output):
    types = {}
    for path, type_name in typed_paths(output):
        types.setdefault(path, set()).add(type_name)
    return {path: " or ".join(sorted(names)) for path, names in types.items()}


def run_for_json(arguments):
    code, text = run_command([*arguments, "--output", "json"])
    return code, decode(text or "null")


def observe_values(arguments):
    code, output = run_for_json(arguments)
    return {"exit": code, "json": stable_values(output)}


def observe_shape(arguments):
    code, output = run_for_json(arguments)
    return {"exit": code, **shape(output)}


def observe_names(arguments):
    _, output = run_for_json(arguments)
    return dict.fromkeys(shape(output), "any")


def observe_exit(arguments):
    code, _ = run_command(arguments)
    return {"exit": code}


def wait_for_text(text, *arguments):
    wait_until(lambda: text in str(run_for_json(arguments)))


OBSERVERS = {"values": observe_values, "shape": observe_shape, "names": observe_names, "exit": observe_exit}


def observe():
    outputs = {}
    with running_platform(), ThreadedBroker() as other_cluster:
        other_cluster.create_topic("parcels")
        os.environ["OTHER_CLUSTER"] = other_cluster.bootstrap_servers
        produce_records()
        for mode, command in re.findall(r"^(\w+) (.*)", (INPUTS / "commands.txt").read_text(), re.MULTILINE):
            arguments = [os.path.expandvars(word) for word in shlex.split(command)]
            if mode == "await":
                wait_for_text(*arguments)
            else:
                outputs[command] = OBSERVERS[mode](arguments)
    return outputs
