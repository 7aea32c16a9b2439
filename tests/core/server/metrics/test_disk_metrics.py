"""The disk's numbers; those of a broker at work are in test_metrics.py."""

from __future__ import annotations

from pathlib import Path

from moldau.core.log.cleaner.log_cleaner import CleanerStats
from moldau.core.server.metrics.disk_metrics import compaction, disk_space, percent
from tests.support.deploy.metrics_scrape import Samples


def test_size_and_free_space_are_exported_for_each_existing_directory(tmp_path: Path) -> None:
    page = Samples("".join(disk_space([str(tmp_path), "/no/such/directory"])))
    assert page.labels_of("moldau_log_directory_free_bytes") == [{"directory": str(tmp_path)}]
    size = page.get("moldau_log_directory_size_bytes", directory=str(tmp_path))
    assert 0 < page.get("moldau_log_directory_free_bytes", directory=str(tmp_path)) <= size


def test_cleaner_statistics_are_exported_under_kafka_names() -> None:
    stats = CleanerStats(rounds=3, failures=1, uncleanable=1, last_ms=2500, last_map_used=0.5, last_recopy=0.123456)
    stats.dirtiest = 0.75
    stats.looked_ms = 1000
    page = Samples("".join(compaction(stats, 4000)))
    assert page.get("kafka_log_logcleanermanager_max_dirty_percent") == 75
    assert page.get("kafka_log_logcleanermanager_time_since_last_run_ms") == 3000
    assert page.get("kafka_log_logcleaner_max_clean_time_secs") == 2.5
    assert page.get("kafka_log_logcleaner_cleaner_recopy_percent") == 12.35
    assert page.get("moldau_compaction_rounds_total") == 3
    assert percent(1) == 100
