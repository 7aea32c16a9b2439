"""Container logs as runtimes write them and kubelet rotates them."""

from __future__ import annotations

import gzip
import json
import random
import shutil
from pathlib import Path
from typing import Any

import pytest

from moldau.connect import Positions
from moldau.connect.files import source as file_source
from moldau.connect.files.records.containers import container_fields
from moldau.connect.files.source import FileSource
from moldau.connect.testing import MemoryTopics
from tests.support.scale import seed_range

TIME = "2026-12-26T10:15:00.123456789Z"
TIME_MS = 1798280100123
ID = "ab" * 32


def cri(text: str | bytes, stream: str = "stdout", tag: str = "F", time: str = TIME) -> bytes:
    return f"{time} {stream} {tag} ".encode() + (text.encode() if isinstance(text, str) else text) + b"\n"


def docker(text: str, stream: str = "stdout", tag: str = "F") -> bytes:
    return json.dumps({"log": text + "\n" * (tag == "F"), "stream": stream, "time": TIME}).encode() + b"\n"


class Node:
    """A machine with one container, and the topic that gets its logs."""

    def __init__(self, folder: Path) -> None:
        self.pod = folder / "pods/shop_web-1_9f-3c"
        self.log = self.pod / "app/0.log"
        self.log.parent.mkdir(parents=True)
        self.log.touch()
        self.topics = MemoryTopics()
        self.settings = {"file": f"{folder}/pods/*/*/*.log", "topic": "t", "container.format": "auto"}
        self.rotations = 0

    def write(self, *lines: bytes) -> None:
        with self.log.open("ab") as file:
            file.writelines(lines)

    def rotate(self) -> None:
        """As kubelet does: compress the earlier rotations, then rename."""
        for path in self.log.parent.glob("0.log.*[0-9]"):
            Path(f"{path}.gz").write_bytes(gzip.compress(path.read_bytes()))
            path.unlink()
        self.rotations += 1
        self.log.rename(f"{self.log}.20261226-1015{self.rotations:02}")
        self.log.touch()

    def source(self) -> FileSource:
        return FileSource("c", self.settings)

    def read(self, *, once: bool = False, batches: int | None = None) -> list[dict[str, Any]]:
        source = self.source()
        source.once = once
        self.topics.run(source, batches=batches)
        self.counts = source.counts
        return [each.value for each in self.topics.records]

    def messages(self, *, once: bool = False) -> list[str]:
        return [each["message"] for each in self.read(once=once)]


@pytest.fixture
def node(tmp_path: Path) -> Node:
    return Node(tmp_path)


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    now = [file_source._now_ms()]
    monkeypatch.setattr(file_source, "_now_ms", lambda: now[0])
    return now


def drain(source: FileSource, positions: Positions) -> list[str]:
    found = []
    while batch := source.poll(0):
        found += [each.value["message"] for each in batch.records]
        positions.set(batch.partition, batch.position)
    return found


def test_a_record_has_its_origin_and_the_inner_text_is_parsed(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("NODE_NAME", "worker-3")
    node.settings["parser"] = "json"
    node.write(
        cri('{"level":"warn","msg":"slow","pod":"x"}', "stderr"), docker('{"ts":"2026-01-01T00:00:00Z","msg":"a"}')
    )
    first, second = node.read()
    assert first == {
        "timestamp": TIME_MS,
        "severity": "warning",
        "message": "slow",
        "file": str(node.log),
        "stream": "stderr",
        "namespace": "shop",
        "pod": "web-1",
        "pod_uid": "9f-3c",
        "container": "app",
        "node": "worker-3",
        "level": "warn",
        "pod_": "x",
    }
    assert second["timestamp"] == 1767225600000


def test_names_come_from_each_kind_of_path(tmp_path: Path) -> None:
    assert container_fields(f"/var/log/containers/web-1_shop_side-car-{ID}.log") == {
        "pod": "web-1",
        "namespace": "shop",
        "container": "side-car",
        "container_id": ID,
    }
    assert container_fields(f"{tmp_path}/{ID}-json.log") == {"container_id": ID}
    (tmp_path / "config.v2.json").write_text('{"Name": "/db", "Config": {"Labels": null}}')
    assert container_fields(f"{tmp_path}/{ID}-json.log") == {"container": "db", "container_id": ID}
    assert container_fields("/var/log/other.log") == {}


def test_unusual_container_lines_are_read_and_invalid_ones_counted(node: Node) -> None:
    node.write(
        f"{TIME} stdout F\n".encode(),
        cri("  indented\r", time="2026-12-26T11:15:00.123+01:00"),
        cri(b"gr\xc3", tag="P"),
        cri(b"\xbcn\r", tag="P:other"),
        cri("!", tag="P"),
        cri(""),
        cri(b"\xff"),
        b"no envelope\n",
        b'{"log": "cut off\n',
        cri("after"),
    )
    values = node.read()
    texts = ["", "  indented", "grün\r!", "\\xff", "no envelope", '{"log": "cut off', "after"]
    assert [each["message"] for each in values] == texts
    assert [each["timestamp"] for each in values[:2]] == [TIME_MS] * 2
    assert node.counts["invalid_container_lines"] == 2


@pytest.mark.parametrize("line", [cri, docker])
def test_partial_lines_are_joined_by_stream_and_across_a_rotation(node: Node, line: Any) -> None:
    node.write(line("0"), line("1", tag="P"), line("2", "stderr"), line("3", tag="P"))
    assert node.messages() == ["0"]
    node.rotate()
    node.write(line("4"))
    assert node.messages() == node.messages() == ["0", "134", "2"]


@pytest.mark.slow
@pytest.mark.parametrize("seed", seed_range("container_seeds", test=2, prove=120))
def test_no_crash_or_rotation_splits_repeats_or_loses_a_record(node: Node, seed: int) -> None:
    rng = random.Random(seed)
    line: Any = rng.choice([cri, docker])
    node.settings |= {"multiline.start": "^E", "batch.size": str(rng.randint(1, 4)), "multiline.wait.ms": "600000"}
    expected: dict[str, list[str]] = {"stdout": [], "stderr": []}
    queues: dict[str, list[bytes]] = {"stdout": [], "stderr": []}
    for number in range(30):
        stream = rng.choice(list(queues))
        texts = [f"E{number} begins", *[f" more of {number}"] * rng.randint(0, 2)]
        expected[stream].append("\n".join(texts))
        for text in texts:
            at = rng.randint(-5, 5)
            queues[stream] += (
                [line(text, stream)] if at < 0 else [line(text[:at], stream, "P"), line(text[at:], stream)]
            )
    node.read()
    while any(queues.values()):
        node.write(rng.choice([queue for queue in queues.values() if queue]).pop(0))
        if rng.random() < 0.06:
            node.rotate()
        if rng.random() < 0.2:
            node.read(batches=rng.choice([0, 1, 1, 2, 3, None]))
    values = node.read(once=True)
    assert {name: [each["message"] for each in values if each["stream"] == name] for name in queues} == expected


def test_a_line_that_never_ends_is_sent_after_a_wait(
    node: Node, clock: list[int], caplog: pytest.LogCaptureFixture
) -> None:
    node.write(cri("password: ", tag="P"), cri("other", "stderr"))
    source = node.source()
    source.start(Positions())
    assert drain(source, Positions()) == []
    clock[0] += 5000
    assert drain(source, Positions()) == ["password: ", "other"]
    assert (source.counts["incomplete_lines"], caplog.text.count("Only a part of a line is sent")) == (1, 1)
    source.stop()


def test_partial_lines_are_held_in_bounded_memory(node: Node) -> None:
    node.settings |= {"record.max.bytes": "8192", "line.max.bytes": "8192"}
    node.write(cri("stuck", "stderr", "P"), *[cri("x" * 1000, tag="P")] * 100)
    source = node.source()
    source.start(Positions())
    messages = [message for _ in range(20) for message in drain(source, Positions())]  # a poll reads one small block
    source.stop()
    assert messages[0] == "stuck"
    assert len("".join(messages[1:])) > 100_000 - 8192
    assert "".join(node.messages(once=True)[1:]) == "x" * 100_000
    assert max(len(json.dumps(each, separators=(",", ":"))) for each in node.read()) <= 8192


def test_a_very_long_container_line_stays_whole(node: Node) -> None:
    node.write(cri("y" * 700_000, "stderr"), cri("next"))
    assert [(len(each["message"]), each["stream"]) for each in node.read(once=True)] == [
        (700_000, "stderr"),
        (4, "stdout"),
    ]


def test_links_lead_through_rotations(node: Node, tmp_path: Path) -> None:
    (tmp_path / "containers").mkdir()
    (tmp_path / f"containers/web-1_shop_app-{ID}.log").symlink_to(node.log)
    node.settings["file"] = f"{tmp_path}/containers/*.log"
    node.write(cri("0"))
    node.read()
    for number in "123":
        node.write(cri(number))
        node.rotate()
    node.write(cri("4"))
    assert [(each["message"], each["pod"]) for each in node.read()] == [(number, "web-1") for number in "01234"]


def test_a_deleted_pod_is_read_to_its_end_and_leaves_no_offsets(
    node: Node, clock: list[int], caplog: pytest.LogCaptureFixture
) -> None:
    source = node.source()
    stored = Positions()
    source.start(stored)
    node.write(cri("first"))
    assert drain(source, stored) == ["first"]
    node.rotate()
    node.write(cri("second"))
    (node.log.parent / "1.log").write_bytes(cri("restarted"))
    assert sorted(drain(source, stored)) == ["restarted", "second"]
    node.write(cri("last"))
    shutil.rmtree(node.pod)
    assert drain(source, stored) == ["last"]
    for _ in range(200):
        clock[0] += 9000
        assert drain(source, stored) == []
    source.stop()
    assert list(stored) == []
    assert caplog.text == ""


def test_damaged_input_is_survived(node: Node) -> None:
    rng = random.Random(1)
    node.settings |= {"multiline.rules": "java,python,go", "parser": "auto"}
    node.write(cri("first") * 100)
    for _ in range(1000):
        line = bytearray(rng.choice([cri, docker])("\tat a.b(c)", "stderr", rng.choice("PF")))
        for _ in range(rng.randint(1, 3)):
            line[rng.randrange(len(line) - 1)] = rng.choice(b'\xff"\\{[ 9:\r\n')
        node.write(bytes(line))
    node.write(b'{"attrs":' + b"[" * 100_000 + b"\n", b'{"log":"\\ud800\\n","time":""}\n', cri("last"))
    assert node.messages(once=True)[-1] == "last"


@pytest.mark.parametrize(
    ("line", "message"),
    [
        (b"\0" * 9 + docker("up"), "up"),
        (b"\0" * 9 + cri("up"), "up"),
        (docker("cut \ud83d"), r"cut \ud83d"),
        (docker("k?se").replace(b"?", b"\xe4"), r"k\xe4se"),
    ],
)
def test_damage_does_not_cost_a_line_its_envelope(node: Node, line: bytes, message: str) -> None:
    node.write(docker("first"), line)
    value = node.read()[1]
    assert (value["message"], value["stream"], value["timestamp"]) == (message, "stdout", TIME_MS)
