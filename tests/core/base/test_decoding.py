"""The first use of a struct on two threads. It runs in a process, because the failure is a segmentation fault."""

import subprocess
import sys

import pytest

PROGRAM = """
import threading
import msgspec
from moldau.core.base.decoding import prepared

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
    return msgspec.json.decode(b'{"inner": {"number": 7}}', type=prepared(Outer))

results.append(decode())
other.join()
assert results == [Outer(Inner(7))] * 2
"""


@pytest.mark.slow
def test_a_second_thread_waits_until_a_struct_is_described():
    done = subprocess.run([sys.executable, "-c", PROGRAM], capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr) == (0, "")
