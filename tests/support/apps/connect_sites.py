"""Two brokers for connectors, of which the second mirrors the first."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from pathlib import Path

from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.connect.runtime.config import validate_config
from moldau.connect.runtime.offsets.repair import RepairMode, repair
from moldau.connect.runtime.worker_settings import WorkerSettings
from tests.support.apps.connect_rig import QUICK, ConnectRig
from tests.support.brokers.in_process import InProcessBroker, UnsyncedFiles
from tests.support.mirrors import promote_mirror, start_mirror, wait_until_caught_up

_SETTINGS = {"offsets.topic.num.partitions": "1", "transaction.state.log.num.partitions": "1"}


class Sites:
    """A rig for each site. Whatever `old` gets after the promotion stands for the records that a disaster loses."""

    def __init__(self, directory: Path, old: str, new: str) -> None:
        self.old_address = old
        self.new_address = new
        self.old, self.new = (ConnectRig(directory, Connection.build(address, "")) for address in (old, new))
        Admin(self.old.connection).create_topic("lines", 1, 1, {})

    def mirror(self) -> None:
        start_mirror(self.new_address, self.old_address)
        wait_until_caught_up(self.new_address)

    def promote(self, *, force: bool) -> None:
        promote_mirror(self.new_address, force=force)

    def fail_over(self) -> None:
        self.mirror()
        self.promote(force=True)

    def repair(self, config: Mapping[str, str], mode: RepairMode = "reread") -> str:
        settings = WorkerSettings(QUICK)
        return repair(validate_config(config, settings), settings, self.new.connection, mode)


@contextmanager
def two_sites(directory: Path) -> Iterator[Sites]:
    with ExitStack() as stack:
        brokers = (InProcessBroker(directory / name, _SETTINGS, files=UnsyncedFiles()) for name in ("old", "new"))
        yield Sites(directory, *(f"127.0.0.1:{stack.enter_context(broker).port}" for broker in brokers))
