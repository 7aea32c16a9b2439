"""What a released commit offered is still there: Python names with their parameters, commands and flags.

`make test` reads a recording of the latest release's interface, and `make test-all` compares it with that release.
After a release, `RECORD_INTERFACE=1 pytest tests/test_public_api.py -k recording` records it again.
"""

import json
import lzma
import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support import public_surface
from tests.support.brokers.earlier_releases import RELEASES, source_of
from tests.support.scale import only_in_prove

RECORDING = Path(__file__).with_name("released_interface.json.xz")

pytestmark = pytest.mark.slow


def surface(source):
    script = [sys.executable, "-P", public_surface.__file__]
    done = subprocess.run(script, env={**os.environ, "PYTHONPATH": str(source)}, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    found = json.loads(done.stdout)
    assert Path(found.pop("file")).is_relative_to(source)
    return found


def recorded():
    return json.loads(lzma.decompress(RECORDING.read_bytes()))


@pytest.fixture(scope="module")
def today():
    return public_surface.surface()


# Each release has passed these tests, so the latest offers everything that the earlier ones did.
@pytest.fixture(scope="module", params=["recorded", *only_in_prove(*RELEASES[:-1])])
def released(request, tmp_path_factory):
    if request.param == "recorded":
        return recorded()
    return surface(source_of(request.param, tmp_path_factory.mktemp("released")))


@pytest.mark.external
def test_the_recording_is_that_of_the_latest_release(tmp_path):
    latest = surface(source_of(RELEASES[-1], tmp_path))
    if os.environ.get("RECORD_INTERFACE"):
        RECORDING.write_bytes(lzma.compress(json.dumps(latest).encode()))
    assert recorded() == latest, "record it with RECORD_INTERFACE=1"


def test_commands_and_flags_are_kept(released, today):
    assert "moldau serve --data-dir" in released["commands"]
    assert set(released["commands"]) - set(today["commands"]) == set()


def test_exported_names_are_kept(released, today):
    assert "moldau.Broker.start" in released["names"]
    assert released["names"].keys() - today["names"].keys() == set()


def test_old_calls_are_still_valid(released, today):
    broken = []
    always_raised = {"moldau.streams.Table.join"}  # it took any arguments, so no call of it was valid
    for name in (released["names"].keys() & today["names"].keys()) - always_raised:
        before = {parameter: rest for parameter, *rest in released["names"][name]}
        now = {parameter: rest for parameter, *rest in today["names"][name]}
        for parameter, (position, _) in before.items():
            if parameter not in now or position not in (None, now[parameter][0]):
                broken.append(f"{name}: {parameter} is gone or has moved")
        for parameter, (_, required) in now.items():
            if required and not before.get(parameter, (None, False))[1]:
                broken.append(f"{name}: {parameter} is now required")
    assert broken == []


def test_unreachable_has_two_public_homes():
    from moldau import eventstore
    from moldau.client.errors import Unreachable

    assert eventstore.Unreachable is Unreachable
