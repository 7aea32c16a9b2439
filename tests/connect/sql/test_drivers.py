"""From an address to a database."""

from __future__ import annotations

import importlib
import sys
from pathlib import Path

import pytest

import moldau.connect.sql
from moldau.connect import BadSettings
from moldau.connect.sql.address import parse_address
from moldau.connect.sql.drivers import connect


def test_a_file_that_cannot_be_opened_is_named(tmp_path: Path) -> None:
    with pytest.raises(
        ConnectionError, match=r"cannot open the SQLite database .*no/such\.db: unable to open database file"
    ):
        connect(parse_address(f"jdbc:sqlite:{tmp_path}/no/such.db"), writes=True)


def test_a_missing_extra_is_named(monkeypatch: pytest.MonkeyPatch) -> None:
    command = r"pip install .*psycopg"
    monkeypatch.setitem(sys.modules, "moldau.connect.sql.postgresql.dialect", None)
    with pytest.raises(BadSettings, match=command):
        connect(parse_address("jdbc:postgresql:shop"), writes=False)
    monkeypatch.setitem(sys.modules, "sqlalchemy", None)
    with pytest.raises(BadSettings, match=command):
        importlib.reload(moldau.connect.sql)
