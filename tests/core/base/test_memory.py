"""Settings of the allocator and of the garbage collector."""

from __future__ import annotations

import gc
import subprocess
import sys

import pytest

from moldau.core.base.memory import keep_freed_memory, reduce_gc_frequency


def test_freed_memory_is_kept_where_the_allocator_can() -> None:
    class Glibc:
        def __init__(self) -> None:
            self.settings: dict[int, int] = {}

        def mallopt(self, setting: int, value: int) -> int:
            self.settings[setting] = value
            return 1

    glibc = Glibc()
    assert keep_freed_memory(glibc)
    assert glibc.settings == {-1: 48 << 20, -3: 8 << 20}
    assert not keep_freed_memory(object())


def test_cycles_are_looked_for_less_often() -> None:
    before = gc.get_threshold()
    try:
        gc.set_threshold(700, 10, 10)  # another test of the same process may have called it already
        reduce_gc_frequency()
        assert gc.get_threshold()[0] > 700
        assert gc.get_freeze_count()
    finally:
        gc.set_threshold(*before)


WRITER = """
import threading
from moldau.core.base.memory import collect_all_at_exit
collect_all_at_exit()
log = open("out.log", "a")
threading.Thread(target=lambda _held: threading.Event().wait(), args=[log], daemon=True).start()
log.write("a line\\n")
"""


@pytest.mark.essential
def test_an_open_file_is_flushed_at_the_exit_even_if_a_thread_keeps_it_alive(tmp_path) -> None:
    subprocess.run([sys.executable, "-c", WRITER], cwd=tmp_path, check=True)
    assert (tmp_path / "out.log").read_text() == "a line\n"
