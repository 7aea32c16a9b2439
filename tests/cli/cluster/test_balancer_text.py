"""The text of `moldau cluster balancer`."""

from __future__ import annotations

from moldau.cli.cluster.balancer_text import WIDTH, status_lines
from tests.support.balancer_status import GB, move, status


def test_load_moves_and_the_time_left_are_shown() -> None:
    moving = status(state="moving", summary="busy", running=[move()], bytes_left=GB, seconds_left=300, notes=["wait"])
    assert [" ".join(line.split()) for line in status_lines(moving, 30_000)] == [
        "Balancer moving: busy",
        "Time left: about 5 min for 954 MiB",
        "note: wait",
        "",
        "BROKER RACK STATE REPLICAS LEADERS BYTES TRAFFIC DISK",
        "1 eu-west-1a active 1200 400 792 GiB 11.4 MiB/s 86 % of 931 GiB",
        "2 eu-west-1b active 10 0 0 B 0 B/s -",
        "3 eu-west-1c down, gone in 10 min 1200 0 - - -",
        "",
        "Running moves",
        "PARTITION REPLICAS BYTES LEFT STARTED REASON",
        "orders-0 1 -> 2 1.9 GiB 954 MiB 30 s ago the disk of broker 1 is 86 % full",
    ]


def test_long_lists_are_shortened_unless_all_is_given() -> None:
    off = status(state="off", planned=[move(partition=index) for index in range(20)], planned_count=300)
    short, long = ("\n".join(status_lines(off, 0, everything=everything)) for everything in (False, True))
    assert "Moves that it would make (5 of 300; --all lists more)" in short
    assert (short.count("orders-"), long.count("orders-")) == (5, 20)
    assert "(20 of 300)" in long


def test_long_texts_fit_the_terminal_and_keep_their_commands_whole() -> None:
    command = "`moldau cluster alter --default --set moldau.balancer.enable=true`"
    past = [move(topic="t" * 40, state="cancelled", reason="a long reason " * 10)]
    lines = list(status_lines(status(summary=f"{'word ' * 12}{command}", problems=["full " * 50], past=past), 0))
    assert max(map(len, lines)) <= WIDTH
    assert any(command in line for line in lines)
    assert " ".join(" ".join(lines).split()).count("a long reason") == 10


def test_an_unknown_size_is_not_shown_as_zero() -> None:
    past = [move(goal="operator", state="done", bytes=0, before=(1, 2), after=after) for after in ((1, 3), (2, 1))]
    *_, copied, reordered = (" ".join(line.split()) for line in status_lines(status(past=past), 0))
    assert "1,3 - done" in copied
    assert "2,1 0 B done" in reordered
