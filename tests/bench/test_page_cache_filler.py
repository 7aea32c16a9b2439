"""The page cache is filled only where it stays filled."""

import pytest

from bench import memory


@pytest.mark.parametrize(("free_afterwards", "size"), [(1, 4), (3, None)])
def test_filling_stops_where_the_cache_is_reclaimed(tmp_path, monkeypatch, free_afterwards, size):
    readings = iter([3, free_afterwards, 3, 1])
    monkeypatch.setattr(memory, "LEFT_FREE", memory.STEP)
    monkeypatch.setattr(memory, "free_bytes", lambda: next(readings) * memory.STEP)
    filler = memory.Filler(tmp_path)
    filler.fill()
    filler.fill()
    assert next((path.stat().st_size // memory.STEP for path in tmp_path.iterdir()), None) == size
