"""The suggested command names the extra's packages, so it needs no package index that has Moldau."""

import shlex
import sys
import tomllib
from importlib import metadata
from pathlib import Path

import pytest

from moldau.core.base.extras import install_command

EXTRAS = tomllib.loads((Path(__file__).parents[3] / "pyproject.toml").read_text())["project"]["optional-dependencies"]


@pytest.mark.parametrize("extra", ["security", "connect", "streams", "apply"])
def test_the_command_names_exactly_the_packages_of_the_extra(extra):
    words = shlex.split(install_command(extra))
    assert words[:4] == [sys.executable, "-m", "pip", "install"]
    assert sorted(words[4:]) == sorted(EXTRAS[extra])


def test_an_extra_that_includes_another_never_names_moldau():
    packages = shlex.split(install_command("streams-fast"))[4:]
    assert {*EXTRAS["streams"]} < {*packages}
    assert not any(package.startswith("moldau") for package in packages)


def test_without_installed_metadata_the_command_is_for_a_checkout(monkeypatch):
    def not_installed(name):
        raise metadata.PackageNotFoundError(name)

    monkeypatch.setattr(metadata, "requires", not_installed)
    assert install_command("streams").endswith("pip install '.[streams]' (in a checkout of Moldau)")
