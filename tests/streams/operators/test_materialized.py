"""`materialize` and `keep_recent`, and what they store."""

from datetime import timedelta

import msgspec
import pytest

from moldau.streams import App, TestDriver
from moldau.streams.state.formats.shuffle_format import CHECKPOINT_KEY, frame_from_bytes


class Seat(msgspec.Struct):
    number: int | None
    guest: str


def stored(driver, name):
    entries = {record.key: record.value for record in driver.read(f"hall-{name}-changelog")}
    return {key[1:]: value for key, value in entries.items() if key != CHECKPOINT_KEY and value is not None}


@pytest.mark.parametrize("memory_bytes", [1, 1 << 20])
def test_a_new_row_survives_the_later_retraction_of_the_old_one(memory_bytes):
    app = App("hall")
    app.table("bookings", value=Seat).materialize("seats", key=["number"]).to("seats")
    driver = TestDriver(app, partitions=2, memory_bytes=memory_bytes)
    driver.send("bookings", Seat(None, "ann"), key="1")
    driver.send("bookings", Seat(None, "bob"), key="2")
    driver.restart()
    driver.send("bookings", None, key="1")
    assert [record.json()["guest"] for record in driver.read("seats")] == ["ann", "bob"]
    assert stored(driver, "seats") == {rb"r\N": b'\x91\xc4\x1d{"number":null,"guest":"bob"}'}


def test_equal_rows_are_numbered_and_the_last_leaves_first():
    app = App("hall")
    app.table("bookings", value=Seat).select("guest").materialize("guests").to("guests")
    driver = TestDriver(app, partitions=2)
    digest = b"ba7816bf8f01cfea414140de5dae2223"
    for key, seat in ("1", Seat(1, "abc")), ("2", Seat(2, "abc")), ("2", Seat(3, "abc")), ("1", None):
        driver.send("bookings", seat, key=key)
    written = [(record.key.removeprefix(digest), bool(record.value)) for record in driver.read("guests")]
    assert written == [(b"-1", True), (b"-2", True), (b"-2", False)]
    assert stored(driver, "guests") == {b"n" + digest: b"\1", b"r%s-1" % digest: b'\x91\xc4\x0f{"guest":"abc"}'}


def test_only_recent_records_stay_in_the_state():
    app = App("hall")
    app.stream("bookings", value=Seat).keep_recent("recent", timedelta(milliseconds=2), key=["number"])
    driver = TestDriver(app, memory_bytes=1)
    for time in 1, 7, 2:
        driver.send("bookings", Seat(time, "ann"), at=time)
    zero, one, seven = (b"\x80\0\0\0\0\0\0" + bytes([number]) for number in (0, 1, 7))
    entries = stored(driver, "recent")
    assert frame_from_bytes(entries.pop(b"f" + seven + zero)).rows() == [(7, "ann", 7)]
    assert entries == {b"n": seven, b"t" + seven: one}
    assert app.view("recent").get(7) == {"number": 7, "guest": "ann"}


def test_a_window_is_spread_over_the_partitions_and_expires_as_a_whole():
    app = App("hall")
    size = timedelta(milliseconds=1)
    app.stream("bookings", value=Seat).keep_recent("recent", size, key=["number"], window=size)
    driver = TestDriver(app, partitions=2)
    view = app.view("recent")
    for number in None, 1, 2, 3:
        driver.send("bookings", Seat(number, "ann"), at=1)
    assert [row["number"] for row in view.rows(1)] == [None, 1, 2, 3]
    driver.send("bookings", Seat(1, "bob"), at=5)
    assert sorted(task.state.windows() for task in app._engine().operators.values()) == [[1], [5]]
    assert (view.windows(), view.rows(1), view.rows(since=0)) == ([5], [], [{"number": 1, "guest": "bob"}])


def test_a_key_may_be_one_name():
    app = App("hall")
    bookings = app.stream("bookings", value=Seat)
    bookings.materialize("guests", key="guest").to("guests")
    bookings.keep_recent("recent", timedelta(minutes=1), key="guest")
    driver = TestDriver(app)
    driver.send("bookings", Seat(1, "ann"))
    assert [record.key for record in driver.read("guests")] == [b"ann"]
