"""Confined query processes get compiled kernels only from a trusted process."""

import os
import subprocess
import tempfile
import time
from unittest.mock import Mock

import msgspec
import psycopg
import pytest

from moldau.client.views.declaration import ViewDeclaration, ViewKind
from moldau.client.views.store import VIEW_CONFIG
from moldau.sql.service import kernel_cache, sandbox
from moldau.sql.service.kernel_cache import KernelCacheCopy
from moldau.testing import ThreadedBroker
from tests.support.postgres_port import postgres_port
from tests.support.stored_topics import Sent, Topics
from tests.support.wire.topic_admin import make_topic


@pytest.fixture(autouse=True)
def thread(monkeypatch, tmp_path):
    """Start with an empty shared cache, and return a mock of the class that would run the compiler."""
    monkeypatch.setenv("NUMBA_CACHE_DIR", str(tmp_path / "shared"))
    monkeypatch.setattr(kernel_cache, "Thread", mock := Mock())
    return mock


def compile_in(directory):
    """Act as a query process that compiles a kernel into its copy of the cache."""
    copy = KernelCacheCopy(directory)
    directory.mkdir(exist_ok=True)
    (directory / "untrusted").touch()
    os.utime(directory / "untrusted", (0, time.time() + 3600))
    copy.fill_shared_if_needed()


def test_the_compiler_starts_once_and_only_after_a_query_has_compiled(tmp_path, thread):
    KernelCacheCopy(tmp_path / "idle").fill_shared_if_needed()
    assert not thread.called
    compile_in(tmp_path / "first")
    compile_in(tmp_path / "second")
    assert thread.call_count == 1
    KernelCacheCopy(tmp_path / "third")
    assert list((tmp_path / "third").iterdir()) == []


@pytest.mark.prove
def test_large_scans_of_a_confined_process_need_only_the_shared_kernels(tmp_path, thread, monkeypatch):
    if not sandbox.landlock_version():
        pytest.skip("the kernel has no Landlock")
    monkeypatch.setenv("NUMBA_OPT", "0")  # compiles faster
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    compile_in(tmp_path / "first")
    subprocess.run(kernel_cache.COMPILER, check=True, **thread.call_args.kwargs["kwargs"])
    row = {"n": 1, "note": 'a "text"', "sold": "2026-01-01T00:00:00Z"}
    columns = {"n": "BIGINT", "note": "VARCHAR", "sold": "TIMESTAMP WITH TIME ZONE"}
    view = ViewDeclaration("", "sales", "sales", "", ViewKind.UPDATING, columns, has_row_keys=True)
    with ThreadedBroker() as broker, postgres_port(broker.bootstrap_servers) as url, psycopg.connect(url) as client:
        topics = Topics(broker.bootstrap_servers)
        records = [Sent(row, str(key)) for key in range(50_000)]
        make_topic(topics.bootstrap, "sales", 1, {VIEW_CONFIG: msgspec.json.encode(view).decode()})
        topics.append("sales", records)
        for table in ("sales", topics.new(records)):
            result = client.execute(f"SELECT sum(n), max(note), count(sold) FROM {table}").fetchone()
            assert result == (50_000, row["note"], 50_000)
        shared, copied = (
            {path.name for path in tmp_path.glob(f"{folder}/**/*") if path.is_file()}
            for folder in ("shared", "moldau-sql-*/kernels")
        )
        assert copied == shared != set()
