"""Processes with confluent-kafka's ShareConsumer that log what they do, and the check of their history.

A job's number decides whether it is accepted, rejected, released once or released every time. All workers append to one
file, so the order of its lines is the order of the events. A line is `EVENT PID JOB...`.
"""

from __future__ import annotations

import os
import subprocess
import sys
from collections import defaultdict
from contextlib import suppress
from pathlib import Path

from confluent_kafka import AcknowledgeType, KafkaException, ShareConsumer

TOPIC = "jobs"
GROUP = "workers"
CLIENT = {"log_level": 0, "reconnect.backoff.max.ms": 200, "retry.backoff.max.ms": 200}
POLLING = "polling"
DELIVERED = "delivered"
ACCEPTING = "accepting"
ACCEPTED = "accepted"
REJECTED = "rejected"


def verdict(job: int, delivery: int) -> AcknowledgeType:
    if job % 23 == 0:
        return AcknowledgeType.REJECT
    fails = job % 97 == 0 or (job % 19 == 0 and delivery == 1)
    return AcknowledgeType.RELEASE if fails else AcknowledgeType.ACCEPT


def work(bootstrap: str, journal: str) -> None:
    handle = os.open(journal, os.O_WRONLY | os.O_APPEND)
    parent = os.getppid()

    def note(event, messages=()):
        """A kill can cut a line short. It then lacks its full stop."""
        jobs = " ".join(message.value().decode() for message in messages)
        os.write(handle, f"\n{event} {os.getpid()} {jobs} .".encode())

    settings = {"share.acknowledgement.mode": "explicit", "max.poll.records": 20, "fetch.wait.max.ms": 50}
    consumer = ShareConsumer({"bootstrap.servers": bootstrap, "group.id": GROUP, **settings, **CLIENT})
    consumer.subscribe([TOPIC])
    while os.getppid() == parent:
        note(POLLING)
        messages = []
        with suppress(KafkaException):
            messages = list(consumer.poll(0.02))
        if not messages:
            continue
        note(DELIVERED, messages)
        by_verdict = defaultdict(list)
        for message in messages:
            kind = verdict(int(message.value()), message.delivery_count())
            consumer.acknowledge(message, kind)
            by_verdict[kind].append(message)
        note(ACCEPTING, by_verdict[AcknowledgeType.ACCEPT])
        with suppress(KafkaException):
            confirmed = {place.partition for place, error in consumer.commit_sync(30).items() if error is None}
            for event, kind in ((ACCEPTED, AcknowledgeType.ACCEPT), (REJECTED, AcknowledgeType.REJECT)):
                note(event, [message for message in by_verdict[kind] if message.partition() in confirmed])


class History:
    """`jobs` has the jobs of each event. `repeated` has those that were delivered after a confirmed end.

    A slow worker may log a delivery that it got before another worker finished the job. So it counts as repeated only
    if the worker began to poll after the confirmation.
    """

    def __init__(self) -> None:
        self.jobs: dict[str, set[int]] = defaultdict(set)
        self.repeated: set[int] = set()
        self._lines = 0
        self._polling_since: dict[str, int] = {}
        self._confirmed_at: dict[int, int] = {}

    def add(self, line: str) -> None:
        event, worker, *numbers = line.split()
        jobs = set(map(int, numbers))
        self._lines += 1
        self.jobs[event] |= jobs
        if event == POLLING:
            self._polling_since[worker] = self._lines
        elif event == DELIVERED:
            since = self._polling_since[worker]
            self.repeated |= {job for job in jobs if self._confirmed_at.get(job, since) < since}
        elif event in (ACCEPTED, REJECTED):
            for job in jobs:
                self._confirmed_at.setdefault(job, self._lines)


class Workers:
    def __init__(self, bootstrap: str, journal: Path, count: int) -> None:
        journal.touch()
        self._command = [sys.executable, __file__, bootstrap, str(journal)]
        self._journal = journal.open()
        self._history = History()
        self._unfinished = ""
        self._processes = [subprocess.Popen(self._command) for _ in range(count)]

    def replace_one(self) -> None:
        """Kill the oldest worker, and start another."""
        with self._processes.pop(0) as process:
            process.kill()
        self._processes.append(subprocess.Popen(self._command))

    def history(self) -> History:
        assert [process.poll() for process in self._processes] == [None] * len(self._processes)
        *lines, self._unfinished = (self._unfinished + self._journal.read()).split(".")
        for line in lines:
            self._history.add(line.rpartition("\n")[2])
        return self._history

    def close(self) -> None:
        self._journal.close()
        for process in self._processes:
            process.kill()
            process.wait()


if __name__ == "__main__":
    work(*sys.argv[1:])
