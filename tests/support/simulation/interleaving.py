"""A broker's loop, its workers and its compaction on a memory disk, in an order that a seed chooses.

Lives here: who may run when. While one of them is between two calls to the disk, any other may go on: the loop with its
next callback, a worker with its next job, the compaction with its next segment. So a job meets whatever may happen to
its files at each of its steps. Nothing here knows about logs.
"""

from __future__ import annotations

import random
from collections import deque
from collections.abc import Callable, Iterator
from functools import partial
from types import TracebackType
from typing import Any

from moldau.core.base.executors import DoneCallback, Work
from tests.support.faults.memory_files import MemoryFiles

DEPTH_MAX = 4  # how many may be interrupted at the same time


class Interleaving:
    """`rate`: how likely somebody else goes on at each step; 0 lets everybody finish undisturbed."""

    def __init__(self, seed: int, rate: float) -> None:
        self.dice = random.Random(seed)
        self.rate = rate
        self.calls: deque[Callable[[], object]] = deque()
        self.workers: list[SteppedWorker] = []
        self.on_free_turn: Callable[[], object] = _nothing
        self.extra: Callable[[], object] = _nothing  # another process, which has its own way
        self.lock = StepLock(self)
        self.steps = 0
        self._loop_busy = False
        self._depth = 0

    def worker(self) -> SteppedWorker:
        self.workers.append(SteppedWorker(self))
        return self.workers[-1]

    def step(self) -> None:
        """Between two calls to the disk: perhaps somebody else goes on."""
        self.steps += 1
        if self.lock.held or self._depth >= DEPTH_MAX or self.dice.random() >= self.rate:
            return
        self._depth += 1
        try:
            self.turn()
        finally:
            self._depth -= 1

    def turn(self) -> None:
        """Somebody who can go on does."""
        ready = [worker for worker in self.workers if worker.waiting and not worker.busy]
        at = self.dice.randrange(len(ready) + 3)
        if at < len(ready):
            ready[at].run_one()
        elif at == len(ready):
            self.extra()
        else:
            self.loop_turn()

    def loop_turn(self) -> None:
        """The loop's next callback, or something new."""
        if self._loop_busy:
            return
        self._loop_busy = True
        try:
            if self.calls and self.dice.random() < 0.8:
                self.calls.popleft()()
            else:
                self.on_free_turn()
        finally:
            self._loop_busy = False

    def settle(self) -> None:
        """Everything that was begun comes to its end, undisturbed."""
        rate = self.rate
        self.rate = 0.0
        while self.calls or any(worker.waiting for worker in self.workers):
            while self.calls:
                self.calls.popleft()()
            for worker in self.workers:
                while worker.waiting:
                    worker.run_one()
        self.rate = rate


class SteppedWorker:
    """One thread: a job at a time, in their order."""

    def __init__(self, among: Interleaving) -> None:
        self.waiting: deque[tuple[Work, DoneCallback]] = deque()
        self.busy = False
        self._among = among

    def submit(self, work: Work, done: DoneCallback) -> None:
        self.waiting.append((work, done))

    def close(self) -> None:
        """Nothing is open."""

    def run_one(self) -> None:
        work, done = self.waiting.popleft()
        result = None
        failure = None
        self.busy = True
        try:
            result = work()
        except Exception as error:
            failure = error
        finally:
            self.busy = False
        self._among.calls.append(partial(done, result, failure))


class StepLock:
    """Stands for every lock: whoever holds one is not interrupted, as the others would only wait for it."""

    def __init__(self, among: Interleaving) -> None:
        self.held = False
        self._among = among

    def __enter__(self) -> None:
        self._among.step()
        self.held = True

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        self.held = False
        if kind is None:
            self._among.step()


class SteppedFiles:
    """A `Files` around a memory disk, with a step ahead of each call."""

    def __init__(self, disk: MemoryFiles, step: Callable[[], None]) -> None:
        for name in dir(disk):
            method = getattr(disk, name)
            if not name.startswith("_") and callable(method):
                setattr(self, name, partial(_stepped, step, method))

    def __getattr__(self, name: str) -> Any:  # what the type checker sees of the above
        raise AttributeError(name)


def _stepped(step: Callable[[], None], method: Callable[..., Any], *arguments: Any, **options: Any) -> Any:
    step()
    return method(*arguments, **options)


class Killed(BaseException):
    """The process was ended between two calls to the disk."""


class SteppedProcess:
    """Runs an iterator, one item a turn, until it is through or killed; `heard` gets the items on the loop."""

    def __init__(self, among: Interleaving, disk: MemoryFiles) -> None:
        self._among = among
        self._disk = disk
        self._life = 0
        self._busy = False
        self._work: Iterator[Any] | None = None
        self._heard: Callable[[Any], object] = _ignore

    def start(self, work: Callable[[Any], Iterator[Any]], heard: Callable[[Any], object]) -> None:
        """Begin `work(files)`."""
        life = self._life

        def step() -> None:
            self._among.step()
            if life != self._life:
                raise Killed

        self._work = work(SteppedFiles(self._disk, step))
        self._heard = heard

    def kill(self) -> None:
        self._life += 1
        self._work = None

    def run_one(self) -> None:
        """The next item."""
        if self._busy or self._work is None:
            return
        life = self._life
        heard = self._heard
        self._busy = True
        try:
            item = next(self._work, None)
        except Killed:
            return
        finally:
            self._busy = False
        if life != self._life:
            return
        if item is None:
            self._work = None
        else:
            self._among.calls.append(partial(self._tell, life, heard, item))

    def _tell(self, life: int, heard: Callable[[Any], object], item: Any) -> None:
        if life == self._life:
            heard(item)


def _nothing() -> None:
    """Nothing new happens."""


def _ignore(_item: object) -> None:
    """Nobody listens."""
