"""The sink accepts the settings of Iceberg's Kafka connector, or says what to do instead."""

from __future__ import annotations

from pathlib import Path

import pytest

from moldau.connect.iceberg.sink import IcebergSink
from moldau.connect.settings import BadSettings
from moldau.core.base.errors import ConfigError
from tests.support.apps.iceberg_lake import Lake, numbered

pytestmark = pytest.mark.slow

BASE = {"iceberg.tables": "lake.logs", "iceberg.catalog.uri": "sqlite:///catalog.db"}


@pytest.mark.parametrize(
    ("name", "value", "advice"),
    [
        ("iceberg.tables.upsert-mode-enabled", "true", "only appends"),
        ("iceberg.tables.cdc-field", "op", "only appends"),
        ("iceberg.table.lake.logs.id-columns", "id", "only appends"),
        ("iceberg.tables", "a.b,a.c", "a sink for each table"),
        ("iceberg.tables", "logs", "a namespace and a name"),
        ("iceberg.catalog.uri", "", "REST catalog's URL"),
        ("iceberg.tables.auto-create-enabled", "true", "folder or S3 URL"),
        ("iceberg.tables.auto-create", "true", "did you mean"),
        ("iceberg.tables.default-partition-by", "week(at)", "neither a column"),
        ("iceberg.tables.default-partition-by", "day(at),hour(at)", "only once"),
        ("moldau.column.types", "price:float64", "the types are boolean"),
        ("iceberg.catalog.auth.basic.username", "lake", "auth.type.*one of"),
        ("iceberg.catalog.auth.type", "custom", "auth.impl"),
        ("iceberg.catalog.ssl.client.key", "key.pem", "ssl.client.cert"),
    ],
)
def test_bad_settings_get_advice(name: str, value: str, advice: str) -> None:
    with pytest.raises(BadSettings, match=advice):
        IcebergSink("lake", BASE | {"moldau.catalog.security": "true", name: value})


@pytest.mark.parametrize("name", ["auth.basic.username", "ssl.client.key"])
def test_security_settings_are_ignored_with_a_warning_unless_they_are_turned_on(name, caplog):
    sink = IcebergSink("lake", BASE | {"moldau.catalog.security": "false", f"iceberg.catalog.{name}": "lake"})
    assert not {"auth", "ssl"} & sink.catalog_properties.keys()
    assert "moldau.catalog.security=true" in caplog.text


def test_the_catalog_gets_an_absolute_folder_and_a_region() -> None:
    ignored = {"iceberg.control.topic": "control", "iceberg.tables.upsert-mode-enabled": "false"}
    catalog = {"iceberg.catalog.warehouse": "tables", "iceberg.catalog.s3.endpoint": "http://127.0.0.1:1"}
    properties = IcebergSink("lake", BASE | ignored | catalog).catalog_properties
    assert properties["warehouse"] == f"file://{Path.cwd()}/tables"
    assert properties["s3.region"] == "us-east-1"


def test_a_missing_table_or_column_and_a_wrong_token_name_their_settings(lake: Lake) -> None:
    lake.serve_rest()
    with pytest.raises(ConfigError, match="auto-create-enabled=true"):
        lake.sink({"iceberg.tables.auto-create-enabled": "false"})
    with pytest.raises(ConfigError, match="cannot partition by at"):
        lake.sink({"iceberg.tables.default-partition-by": "day(at)"}).put(numbered([0]))
    with pytest.raises(ConfigError, match="denies access"):
        lake.sink({"iceberg.catalog.token": "wrong"})
