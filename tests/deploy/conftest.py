"""The image and the network for tests that run containers."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.deploy import containers
from tests.support.deploy.containers import Network
from tests.support.deploy.image import Image, build, checkout


@pytest.fixture(scope="session")
def built_image(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Image]:
    """The image of deploy/Dockerfile. The first test that uses it needs time for the build."""
    containers.need()
    directory = tmp_path_factory.mktemp("image")
    yield build(directory)
    shutil.rmtree(directory)  # some gigabytes


@pytest.fixture(
    params=[
        pytest.param("checkout", marks=pytest.mark.external),
        pytest.param("built", marks=[pytest.mark.prove, pytest.mark.timeout(1800)]),
    ]
)
def image(request: pytest.FixtureRequest) -> Image:
    """Runs a test with the checkout in `make test-all`, and with the built image in `make prove`."""
    return request.getfixturevalue("built_image") if request.param == "built" else checkout()


@pytest.fixture
def network(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Network]:
    """A network with IPv4, or with the subnet that a test gives as an indirect parameter."""
    with Network(tmp_path, getattr(request, "param", containers.IPV4)) as opened:
        yield opened
