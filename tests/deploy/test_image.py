"""The image: its Dockerfile, and what the built image does without a Compose file."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from tests.support import requirements
from tests.support.deploy.containers import Mount, Network, Spec, children_of
from tests.support.deploy.deploy_files import DEPLOY, ROOT, dockerfile, last_stage
from tests.support.deploy.image import Image
from tests.support.deploy.visits import has_record, write_record
from tests.support.waiting import wait_until

DATA = "/var/lib/moldau"
IMPORT_EVERY_MODULE = """
import importlib, pkgutil, moldau
for module in pkgutil.walk_packages(moldau.__path__, "moldau."):
    if not module.name.startswith("moldau.testing.plugin"):  # it needs pytest
        importlib.import_module(module.name)
"""


def test_the_image_runs_as_a_non_root_user_and_stops_by_sigterm() -> None:
    stage = last_stage()
    words = [each.word for each in stage]
    (user,) = [each.rest for each in stage if each.word == "USER"]
    assert int(user.split(":")[0]) >= 1000
    assert not {"RUN", "COPY"} & set(words[words.index("USER") :]), "what is made after USER belongs to that user"
    assert ("STOPSIGNAL", "SIGTERM") in stage


def test_files_that_the_dockerfile_copies_exist_and_are_not_ignored() -> None:
    kept = [line.removeprefix("!") for line in (ROOT / ".dockerignore").read_text().splitlines() if line[:1] == "!"]
    for each in dockerfile():
        if each.word == "COPY" and not each.rest.startswith("--from"):
            for source in each.rest.split()[:-1]:
                assert (ROOT / source).exists(), source
                assert source in kept, source


@pytest.mark.external  # pip installs hadolint only on x86
def test_hadolint_has_nothing_to_say() -> None:
    linter = requirements.need(str(Path(sys.executable).parent / "hadolint"))
    done = subprocess.run([linter, DEPLOY / "Dockerfile"], capture_output=True, text=True, timeout=100)
    assert (done.returncode, done.stdout) == (0, "")


def test_process_1_waits_for_orphans(image: Image, network: Network) -> None:
    data = network.volume("data", 10001)
    container = network.add("moldau", Spec(image, mounts={DATA: Mount(data)}))
    container.start(image.entrypoint)
    container.wait_until_healthy()
    (broker,) = children_of(container.pid)
    container.output("sh", "-c", "mkfifo /tmp/orphan; cat /tmp/orphan >/dev/null 2>&1 &")
    assert len(children_of(container.pid)) == 2
    container.output("sh", "-c", ": >/tmp/orphan")
    wait_until(lambda: children_of(container.pid) == [broker])
    assert container.stop() == 0
    assert (data / ".kafka_cleanshutdown").exists()


@pytest.mark.prove
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("user", ["", "1000680000:0"], ids=["its own user", "an assigned user"])
def test_the_image_serves_without_any_settings(built_image: Image, network: Network, user: str) -> None:
    """As `docker run -p 9092:9092`. The data stays in the image's own folder, so its permissions count."""
    container = network.add("moldau", Spec(built_image, user=user))
    container.publish("127.0.0.1", 9092, 9092)
    container.start(built_image.entrypoint)
    container.wait_until_healthy()
    client = network.add("client", Spec(built_image, user=user, host_network=True))
    write_record(client)
    assert has_record(client)
    assert container.stop() == 0
    assert "Traceback" not in container.log.read_text()


@pytest.mark.prove
@pytest.mark.timeout(1800)
def test_the_image_has_all_extras(built_image: Image, network: Network) -> None:
    container = network.add("moldau", Spec(built_image))
    container.output("python", "-m", "pip", "check")
    container.output("python", "-c", IMPORT_EVERY_MODULE)
    container.start(built_image.entrypoint)
    container.wait_until_healthy()
    write_record(container)
    assert container.output("moldau", "sql", "SELECT count(*) AS n FROM orders", "--output=csv").split() == ["n", "1"]
