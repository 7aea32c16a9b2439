"""The first use of a struct on two threads. It runs in a process, because the failure is a segmentation fault."""

import subprocess
import sys

import pytest

PROGRAM = """
import threading
import msgspec
from moldau.core.base.decoding import prepared
from moldau.eventstore.events.typed_json import TypedJson
from moldau.streams.columnar.model_hooks import _field

results = []
other = threading.Thread(target=lambda: results.append(decode()))

def annotation():
    # msgspec evaluates this in the middle of describing Outer.
    if other.ident is None:
        other.start()
        other.join(0.2)
    return int

class Inner(msgspec.Struct):
    number: "annotation()"

class Outer(msgspec.Struct):
    inner: Inner

def decode():
    data = b'{"inner": {"number": 7}}'
    return DECODE

results.append(decode())
other.join()
assert results == [Outer(Inner(7))] * 2
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    "decode",
    [
        "msgspec.json.decode(data, type=prepared(Outer))",
        "TypedJson(Outer).decode(data)",
        "_field(Outer, msgspec.json.decode(data))",
    ],
)
def test_a_second_thread_waits_until_a_struct_is_described(decode):
    program = PROGRAM.replace("DECODE", decode)
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr) == (0, "")
