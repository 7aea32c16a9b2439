"""Two teams on one broker, with TLS and SCRAM: each can use only its own topics, and denials are audited.

    python examples/secured/run.py

Everything is created in a temporary directory, with the commands that you would type. Exits with 0 if each team was
allowed and denied as expected.
"""

from __future__ import annotations

import json
import os
import re
import secrets
import subprocess
import sys
import tempfile
from pathlib import Path

from confluent_kafka import Consumer, KafkaError, KafkaException, Producer

HERE = Path(__file__).parent
TEAMS = ("red", "blue")
MOLDAU = (sys.executable, "-m", "moldau")
READY = re.compile(r"moldau is ready: SASL_SSL://(\S+)")
PATIENCE_S = 30.0
REFUSED = (KafkaError.TOPIC_AUTHORIZATION_FAILED, KafkaError.GROUP_AUTHORIZATION_FAILED)


class Site:
    """A broker with its certificate and users, in `home`."""

    def __init__(self, home: Path) -> None:
        self.home = home
        self.address = ""
        self._logins: dict[str, dict[str, str]] = {}

    def moldau(self, *arguments: str, as_admin: bool = True) -> str:
        """Run a command; what it prints."""
        where = ("-b", self.address, "--command-config", str(self.home / "admin.properties")) if as_admin else ()
        print(f"$ moldau {' '.join(arguments)}")
        done = subprocess.run([*MOLDAU, *arguments, *where], stdout=subprocess.PIPE, text=True, check=True)
        return done.stdout

    def start(self) -> subprocess.Popen[str]:
        """Certificates, then the broker."""
        certificates = str(self.home / "certs")
        self.moldau("cert", "ca", "--dir", certificates, as_admin=False)
        self.moldau("cert", "issue", "broker", "--host", "127.0.0.1", "--dir", certificates, as_admin=False)
        password = secrets.token_urlsafe()
        module = "org.apache.kafka.common.security.plain.PlainLoginModule"
        own = {
            "log.dirs": f"{self.home}/data",
            "moldau.audit.dir": f"{self.home}/audit",
            "ssl.keystore.location": f"{certificates}/broker.pem",
            "listener.name.sasl_ssl.plain.sasl.jaas.config": f'{module} required user_admin="{password}";',
        }
        self._write("own.properties", own)
        command = ["serve", "-c", str(HERE / "server.properties"), "-c", str(self.home / "own.properties")]
        print(f"$ moldau {' '.join(command)}")
        broker = subprocess.Popen([*MOLDAU, *command], stderr=subprocess.PIPE, text=True)
        assert broker.stderr is not None
        said = ""
        while not self.address:
            line = broker.stderr.readline()
            if not line:
                sys.exit(f"the broker did not start:\n{said}")
            said += line
            found = READY.search(line)
            self.address = found[1] if found is not None else ""
        self._login("admin", "PLAIN", password)
        return broker

    def add_user(self, name: str) -> None:
        """A user with a password that nobody has to know."""
        self._login(name, "SCRAM-SHA-512", self.moldau("user", "create", name, "--generate").strip())

    def client(self, name: str) -> dict[str, str]:
        """confluent-kafka settings that log in as `name`."""
        return {"bootstrap.servers": self.address, "log_level": "0", **self._logins[name]}

    def _login(self, name: str, mechanism: str, password: str) -> None:
        self._logins[name] = {
            "security.protocol": "SASL_SSL",
            "ssl.ca.location": str(self.home / "certs" / "ca.pem"),
            "sasl.mechanism": mechanism,
            "sasl.username": name,
            "sasl.password": password,
        }
        self._write(f"{name}.properties", self._logins[name])

    def _write(self, name: str, settings: dict[str, str]) -> None:
        """A file that only this user reads: there are passwords in it."""
        with open(os.open(self.home / name, os.O_WRONLY | os.O_CREAT, 0o600), "w") as file:
            file.writelines(f"{key}={value}\n" for key, value in settings.items())


def write(settings: dict[str, str], topic: str, value: str) -> KafkaError | None:
    """Write one record; None, or why not."""
    told: list[KafkaError | None] = []
    producer = Producer(settings)
    producer.produce(topic, value, on_delivery=lambda error, _message: told.append(error))
    producer.flush(PATIENCE_S)
    return told[0] if told else KafkaError(KafkaError._TIMED_OUT)


def read(settings: dict[str, str], group: str, topic: str) -> str | KafkaError:
    """The first record of a topic, or why not."""
    consumer = Consumer({**settings, "group.id": group, "auto.offset.reset": "earliest"})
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


def visit(site: Site, team: str, owner: str) -> bool:
    """Have `team` use `owner`'s topic. Returns whether the outcome is as expected."""
    settings, topic = site.client(team), f"{owner}.orders"
    written = write(settings, topic, f"an order of {team}")
    found = read(settings, f"{team}.readers", topic)
    print(f"{team:<5} writes to {topic:<12} {'done' if written is None else f'refused: {written.str()}'}")
    print(f"{team:<5} reads {topic:<16} {f'refused: {found.str()}' if isinstance(found, KafkaError) else found}")
    if team == owner:
        return written is None and found == f"an order of {team}"
    return written is not None and isinstance(found, KafkaError) and {written.code(), found.code()} <= set(REFUSED)


def show_trail(site: Site) -> int:
    """Print the denials in the audit log, and return their number."""
    events = [json.loads(line) for path in sorted((site.home / "audit").iterdir()) for line in path.open()]
    refusals = [event for event in events if event["type"] == "moldau.audit.authorization"]
    for event in refusals:
        data = event["data"]
        what = ", ".join(f"{each['operation']} {each['resource']} {each['name']}" for each in data["denied"])
        print(f"{event['time'][11:23]}  {data['principal']:<10} {data['host']}  {data['request']}: {what}")
    return len(refusals)


def main() -> int:
    with tempfile.TemporaryDirectory(prefix="secured-") as folder:
        site = Site(Path(folder))
        broker = site.start()
        try:
            for team in TEAMS:
                site.add_user(team)
            print(site.moldau("acl", "import", str(HERE / "acls.txt")))
            as_it_should = [visit(site, team, owner) for owner in TEAMS for team in (owner, *set(TEAMS) - {owner})]
        finally:
            broker.terminate()
            broker.communicate()
        print("\nThe audit log, which ends with the broker:")
        refusals = show_trail(site)
        print(site.moldau("audit", "verify", f"{folder}/audit", as_admin=False))
    return 0 if all(as_it_should) and refusals else 1


if __name__ == "__main__":
    sys.exit(main())
