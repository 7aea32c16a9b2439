"""The clients of two teams: each uses its own topic, then tries the other's. Exits with 0 if only the first works.

Its argument is the folder with the certificates and the teams' passwords.
"""

from __future__ import annotations

import os
import sys
from pathlib import Path

from confluent_kafka import Consumer, KafkaError, KafkaException, Producer

TEAMS = ("red", "blue")
PATIENCE_S = 30.0
DENIED = (KafkaError.TOPIC_AUTHORIZATION_FAILED, KafkaError.GROUP_AUTHORIZATION_FAILED)


def login(data: Path, team: str) -> dict[str, str]:
    return {
        "bootstrap.servers": os.environ["MOLDAU_BOOTSTRAP"],
        "security.protocol": "SASL_SSL",
        "ssl.ca.location": str(data / "certs" / "ca.pem"),
        "sasl.mechanism": "SCRAM-SHA-512",
        "sasl.username": team,
        "sasl.password": (data / f"{team}.password").read_text().strip(),
        "log_level": "0",
    }


def write(settings: dict[str, str], topic: str, value: str) -> KafkaError | None:
    """Write one record; None, or why not."""
    told: list[KafkaError | None] = []
    producer = Producer(settings)
    producer.produce(topic, value, on_delivery=lambda error, _message: told.append(error))
    producer.flush(PATIENCE_S)
    return told[0] if told else KafkaError(KafkaError._TIMED_OUT)


def read(settings: dict[str, str], group: str, topic: str) -> str | KafkaError:
    """The first record of a topic, or why not."""
    consumer = Consumer({**settings, "group.id": group, "auto.offset.reset": "earliest", "enable.auto.commit": False})
    try:
        consumer.subscribe([topic])
        message = consumer.poll(PATIENCE_S)
        if message is None:
            return KafkaError(KafkaError._TIMED_OUT)
        return message.error() or (message.value() or b"").decode()
    except KafkaException as error:
        reason: KafkaError = error.args[0]
        return reason
    finally:
        consumer.close()


def visit(data: Path, team: str, owner: str) -> bool:
    """Have `team` use `owner`'s topic. Returns whether the outcome is as expected."""
    settings, topic = login(data, team), f"{owner}.orders"
    written = write(settings, topic, f"an order of {team}")
    found = read(settings, f"{team}.readers", topic)
    print(f"{team:<5} writes to {topic:<12} {'done' if written is None else f'denied: {written.str()}'}")
    print(f"{team:<5} reads {topic:<16} {f'denied: {found.str()}' if isinstance(found, KafkaError) else found}")
    if team == owner:
        return written is None and found == f"an order of {team}"
    return written is not None and isinstance(found, KafkaError) and {written.code(), found.code()} <= set(DENIED)


if __name__ == "__main__":
    outcomes = [visit(Path(sys.argv[1]), team, owner) for owner in TEAMS for team in (owner, *set(TEAMS) - {owner})]
    sys.exit(0 if all(outcomes) else 1)
