"""Any number of files share a few descriptors."""

from __future__ import annotations

from tests.connect.files.following.test_follower import MemoryFiles, drained
from tests.support.apps.followers import follower_of


def test_the_newest_is_first_and_idle_files_are_closed() -> None:
    files = MemoryFiles()
    for number in range(30):
        files.now_ms += 1
        files.append(files.create(f"/log/{number}.log"), b"%d\n" % number)
    follower = follower_of(files, [], ["/log"], {}, open_files_max=4)
    assert drained(follower) == [b"%d" % number for number in reversed(range(30))]
    assert len(files._handles) == 4
    assert (drained(follower, 70_000), files._handles) == ([], {})
    files.append(files.names["/log/7.log"], b"more\n")
    assert drained(follower, 70_001) == [b"more"]
