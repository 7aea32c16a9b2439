"""The sink logs in to its catalog, outlasts rate limits and expired tokens, and notices a moved table."""

from __future__ import annotations

import shutil
import ssl
from pathlib import Path

import pyarrow as pa
import pytest

from moldau.connect.batching import TargetUnavailable
from moldau.core.base.errors import ConfigError
from tests.support.apps.iceberg_lake import BASIC_LOGIN, TABLE, Lake, numbered
from tests.support.apps.s3_memory import drain
from tests.support.security.certificates import Site, authority, bare_authority

pytestmark = pytest.mark.slow


def catalog_settings(given: dict[str, str]) -> dict[str, str]:
    return {"moldau.catalog.security": "true"} | {f"iceberg.catalog.{name}": value for name, value in given.items()}


def oauth2(lake: Lake, secret: str = "secret") -> dict[str, str]:
    url = lake.settings["iceberg.catalog.uri"] + "/token"
    options = {"client_id": "lake", "client_secret": secret, "token_url": url, "refresh_margin": "10"}
    return catalog_settings({"auth.type": "oauth2"} | {f"auth.oauth2.{name}": text for name, text in options.items()})


@pytest.mark.parametrize("statuses", [[429], [419, 419, 419]])
def test_a_rate_limit_or_an_expired_token_is_retried(lake: Lake, statuses: list[int]) -> None:
    lake.serve_rest()
    sink = lake.sink()
    sink.put(numbered([0]))
    lake.failures = list(statuses)
    with pytest.raises(TargetUnavailable):
        drain(sink, numbered([1]))
    assert sink.tick()
    assert lake.numbers() == [0, 1]


def test_a_rejected_token_is_renewed_and_a_wrong_secret_is_an_error(lake: Lake) -> None:
    lake.serve_rest()
    lake.authorization = "Bearer first"
    sink = lake.sink(oauth2(lake))
    sink.put(numbered([0]))
    lake.authorization = "Bearer second"
    drain(sink, numbered([1]))
    assert lake.numbers() == [0, 1]
    with pytest.raises(ConfigError, match="denies access"):
        lake.sink(oauth2(lake, "wrong"))


def test_a_basic_login_needs_its_options(lake: Lake) -> None:
    lake.serve_rest()
    lake.authorization = BASIC_LOGIN
    login = {"auth.type": "basic", "auth.basic.username": "lake"}
    with pytest.raises(ConfigError, match=r"password.*iceberg\.catalog\.auth"):
        lake.sink(catalog_settings(login))
    drain(lake.sink(catalog_settings(login | {"auth.basic.password": "secret"})), numbered([0]))
    assert lake.numbers() == [0]


def test_a_custom_login_must_be_an_auth_manager(lake: Lake) -> None:
    lake.serve_rest()
    lake.authorization = BASIC_LOGIN
    login = {"auth.type": "custom", "auth.custom.username": "lake", "auth.custom.password": "secret"}
    lake.sink(catalog_settings(login | {"auth.impl": "pyiceberg.catalog.rest.auth.BasicAuthManager"}))
    with pytest.raises(ConfigError, match="not a subclass"):
        lake.sink(catalog_settings(login | {"auth.impl": "types.SimpleNamespace"}))


@pytest.mark.parametrize("trusted", ["the CA", "the server's certificate"])
def test_a_private_ca_and_a_client_certificate_are_used(
    lake: Lake, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, trusted: str
) -> None:
    site = Site(tmp_path / "site", by=bare_authority())
    other = Site(tmp_path / "other", by=authority("other"))
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(site.broker)
    tls.load_verify_locations(site.ca)
    tls.verify_mode = ssl.CERT_REQUIRED
    lake.serve_rest(tls)
    lake.authorization = BASIC_LOGIN
    given = {"auth.type": "basic", "auth.basic.username": "lake", "auth.basic.password": "secret"}
    given |= {"ssl.cabundle": site.ca if trusted == "the CA" else site.broker, "ssl.client.cert": site.client("sink")}
    monkeypatch.setenv("REQUESTS_CA_BUNDLE", other.ca)
    drain(lake.sink(catalog_settings(given)), numbered([0]))
    assert lake.numbers() == [0]
    monkeypatch.setenv("REQUESTS_CA_BUNDLE", site.ca)
    with pytest.raises(TargetUnavailable, match=r"CERTIFICATE_VERIFY_FAILED.*iceberg\.catalog\.ssl"):
        lake.sink(catalog_settings(given | {"ssl.cabundle": other.ca}))
    for name in ("ssl.cabundle", "ssl.client.cert"):
        with pytest.raises(ConfigError, match=name):
            lake.sink(catalog_settings(given | {name: str(tmp_path / "missing.pem")}))


@pytest.mark.parametrize(("declared", "count"), [({}, 1), ({"commit.manifest-merge.enabled": "false"}, 3)])
def test_the_manifests_of_another_engines_table_are_merged(lake: Lake, declared: dict[str, str], count: int) -> None:
    properties = {"commit.manifest.min-count-to-merge": "2"} | declared
    lake.catalog.create_namespace("lake")
    lake.catalog.create_table(TABLE, pa.schema({"n": pa.int64()}), properties=properties)
    sink = lake.sink()
    for number in range(3):
        drain(sink, numbered([number]))
    table = lake.table
    assert (len(table.current_snapshot().manifests(table.io)), lake.numbers()) == (count, [0, 1, 2])
    assert table.properties.keys() == {*properties, "moldau.offsets.lake"}


def test_a_copied_or_moved_project_stops_and_names_the_old_place(tmp_path: Path) -> None:
    old, new = tmp_path / "old", tmp_path / "new"
    old.mkdir()
    with Lake(old) as lake:
        drain(lake.sink(), numbered([0]))
    shutil.copytree(old, new)
    with Lake(new) as lake, pytest.raises(ConfigError, match=f"would still write to {old}"):
        lake.sink()
    shutil.rmtree(old)
    with Lake(new) as lake, pytest.raises(ConfigError, match=f"moved or deleted.*{old}"):
        lake.sink()
    old.symlink_to(new)
    with Lake(new) as lake:
        drain(lake.sink(), numbered([1]))
        assert lake.numbers() == [0, 1]


def test_a_table_outside_of_the_warehouse_is_written(lake: Lake, tmp_path: Path) -> None:
    drain(lake.sink(), numbered([0]))
    drain(lake.sink({"iceberg.catalog.warehouse": str(tmp_path / "another")}), numbered([1]))
    assert lake.numbers() == [0, 1]
