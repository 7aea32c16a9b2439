"""`moldau remote records --kept` and `moldau remote verify`, on buckets that are built without a broker."""

import json
from itertools import count

import msgspec
import pytest
from google_crc32c import value as crc32c
from msgspec.structs import replace

from moldau.cli.common.errors import Exit
from moldau.cli.main import run
from moldau.core.log.remote.manifest import INDEX, Chunk, Manifest, RemoteSegment, SegmentIndex, segment_name
from moldau.core.offline.remote.catalog import Catalog
from moldau.core.offline.remote.continuity import check_continuity
from tests.support.brokers.ports import refusing_port
from tests.support.wire import batches

URL = "moldau.remote.storage.url"


class Partition:
    """Writes what leaders would. A record's value is a letter, which stands for its writer, and its offset."""

    def __init__(self, folder, index):
        self.bucket = Catalog({URL: f"file://{folder}", "log.dirs": str(folder.with_name("data"))}).bucket
        self.path = f"topics/logs/{'A' * 22}/{index}"
        self.folder = folder / self.path
        self._unique = count()
        self.manifest, self._version = self.bucket.commit(self.path, Manifest("logs", 2, {}, generation=1), None)

    def commit(self, **changes):
        manifest = replace(self.manifest, revision=self.manifest.revision + 1, **changes)
        self.manifest, self._version = self.bucket.commit(self.path, manifest, self._version)

    def upload(self, base, letters, leader_epoch=0):
        name = segment_name(base, self.manifest.generation, leader_epoch, bytes([next(self._unique)]))
        content = b"".join(
            offset.to_bytes(8) + batches.build([f"{letter}{offset}".encode()], timestamp=0)[8:]
            for offset, letter in enumerate(letters, base)
        )
        chunk = Chunk(base, base + len(letters), len(content), 0, crc32c(content))
        index = msgspec.json.encode(SegmentIndex((chunk,), ()))
        self.bucket.put(f"{self.path}/{name}", chunk.name, content, "")
        self.bucket.put(f"{self.path}/{name}", INDEX, index, "")
        return RemoteSegment(
            name,
            base,
            chunk.end_offset,
            size=len(content),
            max_timestamp=0,
            uploaded_ms=86_400_000,
            index_crc32c=crc32c(index),
        )

    def append(self, *segments):
        for letters in segments:
            self.commit(segments=(*self.manifest.segments, self.upload(self.manifest.end_offset, letters)))

    def take_over(self, local_start, local_end=0):
        """By a log with these local offsets."""
        segments = self.manifest.segments
        listed = [replace(segment, end_offset=min(segment.end_offset, local_start)) for segment in segments]
        self.bucket.set_aside(self.path, self.manifest)
        self.commit(
            generation=self.manifest.generation + 1,
            segments=tuple(segment for segment in listed if segment.base_offset < local_start),
            kept=(*self.manifest.kept, *(segment.name for segment in segments if segment.end_offset > local_start)),
            tiered_at=max(local_start, local_end),
        )

    def lose_manifest(self, start_offset):
        (self.folder / "manifest.json").unlink()
        manifest = Manifest("logs", 2, {}, self.manifest.generation, start_offset=start_offset)
        self.manifest, self._version = self.bucket.commit(self.path, manifest, None)


@pytest.fixture
def partitions(tmp_path):
    return [Partition(tmp_path / "archive", index) for index in range(2)]


@pytest.fixture
def first(partitions):
    return partitions[0]


@pytest.fixture
def remote(tmp_path, capsys, monkeypatch):
    def call(line, expected=Exit.OK):
        code = run(["remote", *line.split(), "-X", f"{URL}=file://{tmp_path}/archive"])
        printed = capsys.readouterr()
        assert code == expected, printed
        return printed

    with refusing_port() as port:
        monkeypatch.setenv("MOLDAU_BOOTSTRAP", f"127.0.0.1:{port}")
        yield call


def values(printed):
    return " ".join(json.loads(line)["value"] for line in printed.out.splitlines())


def results(printed):
    return [row["result"] for row in json.loads(printed.out)]


def test_the_histories_of_two_takeovers_are_listed_and_printed_apart(partitions, remote):
    first, second = partitions
    first.append("aa", "aa")
    first.take_over(2)
    first.append("bbb")
    first.take_over(2)
    second.append("x", "x")
    second.commit(generation=2)  # it lost nothing in the first takeover
    second.take_over(1)
    printed = remote("records logs --kept", Exit.USAGE)
    assert (printed.out, "--history NAME" in printed.err) == ("", True)
    day = "1970-01-02T00:00:00+00:00"
    listed = [line.split() for line in printed.err.splitlines()[1:4]]
    assert listed == [["1", "0", "2", "4", day], ["2", "0", "2", "5", day], ["2", "1", "1", "2", day]]
    assert values(remote("records logs --history 1")) == "a2 a3"
    assert values(remote("records logs --kept --history 2")) == "b2 b3 b4 x1"
    assert "no kept history 3" in remote("records logs --history 3", Exit.NOT_FOUND).err


def test_a_segment_that_takeovers_have_split_is_printed_without_the_parts_of_others(first, remote):
    first.append("aaaaaa")
    first.take_over(4)
    assert values(remote("records logs --kept")) == "a4 a5"
    first.append("b")
    first.take_over(2)
    assert values(remote("records logs --history 1")) == "a4 a5"
    assert values(remote("records logs --history 2")) == "a2 a3 b4"
    assert values(remote("records logs")) == "a0 a1"


def test_records_that_the_log_had_locally_are_left_out_once_they_can_be_compared(first, remote):
    first.append("aa", "aaaa")
    first.take_over(2, local_end=5)
    printed = remote("records logs --kept")
    assert values(printed) == "a2 a3 a4 a5"
    assert "the printed records at offsets 2 to 4 may also be in the broker's local log" in printed.err
    first.append("aab")
    printed = remote("records logs --kept")
    assert (values(printed), printed.err) == ("a4 a5", "")
    first.take_over(2)
    assert values(remote("records logs --history 1")) == "a4 a5"
    assert values(remote("records logs --history 2")) == "a2 a3 b4"


def test_the_copy_of_a_takeover_that_was_interrupted_adds_no_history(first, remote):
    first.append("a", "a")
    first.bucket.set_aside(first.path, first.manifest)
    first.append(*"a" * 9)
    first.take_over(1)
    assert values(remote("records logs --kept")) == " ".join(f"a{offset}" for offset in range(1, 11))


def test_the_segments_of_lost_manifests_are_histories_too(first, remote):
    first.append("aa", "aa")
    first.lose_manifest(0)
    assert values(remote("records logs --kept")) == "a0 a1 a2 a3"
    first.append("bbb")
    first.lose_manifest(0)
    first.append("cc")
    first.take_over(0)
    names = [line.split()[0] for line in remote("records logs --kept", Exit.USAGE).err.splitlines()[1:4]]
    assert {name: values(remote(f"records logs --history {name}")) for name in names} == {
        "lost-1": "a0 a1 a2 a3",
        "lost-1-2": "b0 b1 b2",
        "1": "c0 c1",
    }


def test_a_kept_folder_that_cannot_be_read_is_an_error(first, remote):
    first.append("aa", "aa")
    (first.folder / first.manifest.segments[0].name / INDEX).write_bytes(b"\xff")
    first.lose_manifest(4)
    printed = remote("records logs --kept", Exit.CHECK_FAILED)
    assert (values(printed), "is damaged, or its encryption key" in printed.err) == ("a2 a3", True)


def test_verify_says_in_one_line_that_it_has_no_cluster(first, remote):
    first.append("aa", "aa", "aa")
    first.take_over(2)
    printed = remote("verify --output json")
    (line,) = printed.err.splitlines()
    assert (results(printed), line.startswith("note: not compared with the brokers' logs")) == (["ok", "ok"], True)


def test_verify_fails_for_an_earlier_version_of_a_manifest(first, remote):
    first.append("aa")
    earlier = (first.folder / "manifest.json").read_bytes()
    first.append("aa", "aa")
    (first.folder / "manifest.json").write_bytes(earlier)
    printed = remote("verify --output json", Exit.CHECK_FAILED)
    assert (results(printed), "not the latest version" in printed.err) == (["failed", "ok"], True)


def test_one_unlisted_segment_is_a_problem_only_if_the_leader_lacks_its_records(first, remote):
    first.append("aa")
    first.upload(2, "aa")
    first.upload(2, "aa", leader_epoch=1)
    printed = remote("verify --output json")
    assert (results(printed), "uploaded segment at offset 2" in printed.err) == (["unknown", "ok"], True)
    assert check_continuity(first.bucket, first.path, range(2)) == ([], "")
    assert check_continuity(first.bucket, first.path, range(4, 4)) == ([], "")  # they were trimmed
    assert "does not list offsets 2 to 3" in check_continuity(first.bucket, first.path, range(4)).problems[0]


def test_verify_ignores_uploads_that_are_unfinished_or_fenced(first, remote):
    first.commit(leader_epoch=1)
    first.upload(0, "aa")
    (first.folder / first.upload(2, "aa", leader_epoch=1).name / INDEX).unlink()
    assert results(remote("verify --output json")) == ["ok", "ok"]


@pytest.mark.parametrize(("lost", "offsets"), [(0, "0 to 1"), (1, "2 to 3")])
def test_verify_fails_for_a_gap_between_the_listed_segments(first, remote, lost, offsets):
    first.append("aa", "aa", "aa")
    first.commit(segments=first.manifest.segments[:lost] + first.manifest.segments[lost + 1 :])
    assert f"lists no segment for offsets {offsets}" in remote("verify", Exit.CHECK_FAILED).err
