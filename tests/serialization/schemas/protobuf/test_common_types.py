"""Google's common types need no reference."""

from __future__ import annotations

import sys
import tomllib
from pathlib import Path

import pytest

import moldau
from moldau.serialization.schemas import parse
from moldau.serialization.schemas.errors import SchemaError

ORDER = 'syntax = "proto3"; import "google/type/money.proto"; message Order { google.type.Money price = 1; }'


def test_the_schema_extra_installs_the_common_types() -> None:
    project = tomllib.loads((Path(moldau.__file__).parents[1] / "pyproject.toml").read_text())["project"]
    assert any(name.startswith("googleapis-common-protos") for name in project["optional-dependencies"]["schema"])
    assert parse("PROTOBUF", ORDER).fields == ["price"]


def test_without_the_package_the_error_says_how_to_install_it(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "google.type.money_pb2", None)
    with pytest.raises(SchemaError, match=r"needs the package googleapis-common-protos: .*pip install"):
        parse("PROTOBUF", ORDER)
