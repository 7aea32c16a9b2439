"""The warm-up of a stream processor's JVM."""

from itertools import count

from bench.stream_peers import warm_up


def test_each_job_runs_until_it_stops_getting_faster() -> None:
    seconds = {"a": [9.0, 8.9, 9.1, 1.0], "b": [9.0, 6.0, 7.0, 5.0, 5.2, 4.9, 1.0]}
    assert warm_up(seconds, lambda job: seconds[job].pop(0), 100, lambda: 0) == []
    assert seconds == {"a": [1.0], "b": [1.0]}


def test_jobs_that_still_get_faster_at_the_time_limit_are_named() -> None:
    seconds = {"a": [9.0, 9.0, 9.0], "b": [9.0, 6.0, 3.0]}
    assert warm_up(seconds, lambda job: seconds[job].pop(0), 3, count().__next__) == ["b"]
