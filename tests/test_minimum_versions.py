"""Each layer does its main job with the oldest version of every package that pyproject.toml allows."""

from __future__ import annotations

import subprocess
import sys
import tomllib
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.version import Version

from tests.support import requirements
from tests.support.brokers.process import clean_environment

ROOT = Path(__file__).parent.parent
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
MAIN_JOBS = [
    "tests/examples/test_log_pipeline.py",  # broker, file source, stream program, SQL sink
    # The event store. Not the orders example: FastAPI needs a newer Starlette than Moldau does.
    "tests/eventstore/projections/test_projection.py",
    "tests/eventstore/privacy/test_personal_fields.py",
    "tests/examples/test_secured.py",  # certificates, logins, ACLs
    "tests/connect/sql/postgresql/test_dialect.py",
    "tests/connect/columnar/test_arrays.py",
    "tests/serialization/test_schema_decoder.py",
    "tests/serialization/schemas/protobuf/test_typed.py",
    "tests/connect/converters/test_with_registry.py",
    "tests/console/pages/topics/test_produce.py",
    "tests/client/declarative/test_documents.py",
    "tests/security/jwt/test_signatures.py",
    "tests/worker/test_tracing.py",
    "tests/cli/test_main.py",
]

pytestmark = [
    pytest.mark.prove,
    pytest.mark.timeout(900),
    pytest.mark.skipif(sys.version_info >= (3, 13), reason="the oldest versions have no wheels for this Python"),
]


def minimum_versions(names: set[str]) -> list[str]:
    """Return the base requirements and those of the named extras, pinned to their lower bounds."""
    extras = [requirement for name in names for requirement in PROJECT["optional-dependencies"][name]]
    return sorted({each.replace(">=", "==") for each in PROJECT["dependencies"] + extras if "moldau[" not in each})


@pytest.mark.parametrize(
    ("extras", "jobs"),
    [
        pytest.param(PROJECT["optional-dependencies"].keys() - {"sso", "iceberg"}, MAIN_JOBS, id="main"),
        # Authlib needs a newer version of cryptography than the other extras do.
        pytest.param({"sso"}, ["tests/client/oidc"], id="sso"),
        # pyiceberg needs newer versions of pyarrow and SQLAlchemy.
        pytest.param({"iceberg"}, ["tests/connect/iceberg/test_columns.py"], id="iceberg"),
    ],
)
def test_each_layer_works_with_the_minimum_versions(tmp_path: Path, extras: set[str], jobs: list[str]) -> None:
    pinned = minimum_versions(extras)
    install = [sys.executable, "-m", "pip", "install", "-q", "--no-compile", "--target", str(tmp_path), *pinned]
    done = subprocess.run(install, capture_output=True, text=True)
    if done.returncode != 0 and "(from versions: none)" in done.stderr:
        requirements.unavailable("a package index")
    assert done.returncode == 0, done.stderr

    # These packages come before the environment's own, also in the processes that the tests start.
    environment = {**clean_environment(), "PYTHONPATH": str(tmp_path)}
    wanted = [Requirement(each) for each in pinned]
    show = "import sys; from importlib.metadata import version; print(*map(version, sys.argv[1:]))"
    names = [each.name for each in wanted]
    found = subprocess.check_output([sys.executable, "-c", show, *names], text=True, env=environment).split()
    assert [each for each, version in zip(wanted, found, strict=True) if Version(version) not in each.specifier] == []

    # Old packages warn of what is deprecated in newer ones that they depend on.
    options = ["-q", "-W", "default", "-p", "no:cacheprovider", "--basetemp", str(tmp_path / "runs")]
    command = [sys.executable, "-m", "pytest", *options, *jobs]
    done = subprocess.run(command, capture_output=True, text=True, cwd=ROOT, env=environment)
    assert done.returncode == 0, done.stdout[-6000:]
