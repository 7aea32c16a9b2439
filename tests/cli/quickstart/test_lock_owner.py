"""Who holds a data directory, read from the tables of the kernel."""

from __future__ import annotations

from pathlib import Path

from moldau.cli.quickstart.lock_owner import listening_holder

TCP = """  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode
   0: 0100007F:2384 00000000:0000 0A 00000000:00000000 00:00000000 00000000     0        0 71 1 0 100 0 0 10 0
   1: 0100007F:2384 0100007F:9000 01 00000000:00000000 00:00000000 00000000     0        0 72 1 0 100 0 0 10 0
   2: 0100007F:0050 00000000:0000 0A 00000000:00000000 00:00000000 00000000     0        0 99 1 0 100 0 0 10 0
"""
TCP6 = """  sl  local_address                         remote_address                        st
   0: 00000000000000000000000000000000:25AC 00000000000000000000000000000000:0000 0A 0:0 00:0 0 0 0 73 1 0
   1: 00000000000000000000000001000000:25AD 00000000000000000000000000000000:0000 0A 0:0 00:0 0 0 0 74 1 0
"""


def test_the_listeners_of_the_lock_holder_are_found(tmp_path: Path) -> None:
    data_dir = tmp_path / "data"
    proc = tmp_path / "proc"
    assert listening_holder(data_dir, proc) == []
    data_dir.mkdir()
    lock = data_dir / ".lock"
    lock.touch()
    inode = lock.stat().st_ino
    for pid, file in ((17, tmp_path / "other"), (18, lock)):
        (proc / f"{pid}" / "fd").mkdir(parents=True)
        (proc / f"{pid}" / "net").mkdir()
        (proc / f"{pid}" / "fd" / "3").symlink_to(file)
        (proc / f"{pid}" / "net" / "tcp").write_text(TCP)
        (proc / f"{pid}" / "net" / "tcp6").write_text(TCP6)
    for number in (71, 72, 73, 74):
        (proc / "18" / "fd" / f"{number}").symlink_to(f"socket:[{number}]")
    # An inode of that number may be on another file system, too.
    held = [f"OFDLCK ADVISORY WRITE -1 fe:00:{inode}", f"FLOCK ADVISORY WRITE 17 fe:01:{inode}"]
    held += [f"FLOCK ADVISORY WRITE 18 fe:00:{inode}", "POSIX ADVISORY READ 19 fe:00:1"]
    (proc / "locks").write_text("".join(f"{at}: {row} 0 EOF\n" for at, row in enumerate(held)))
    assert listening_holder(data_dir, proc) == ["127.0.0.1:9092", "[::1]:9645", "localhost:9644"]
